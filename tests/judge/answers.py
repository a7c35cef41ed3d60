"""The comparison of a response with the model's response."""

from __future__ import annotations

from typing import Any

from dualmode.api import etcdserverpb as pb
from tests.judge.model import Model
from tests.judge.operations import Operation, brief
from tests.judge.ranges import is_the_same_but_for_ties
from tests.sim.trace import Violation


def has_written(response: Any) -> bool:
    """Return whether the response shows that its request created a revision."""
    if isinstance(response, pb.PutResponse):
        return True
    if isinstance(response, pb.DeleteRangeResponse):
        return bool(response.deleted)
    if isinstance(response, pb.TxnResponse):
        return any(has_written(getattr(part, part.WhichOneof("response"))) for part in response.responses)
    return False


def check_answer(operation: Operation, model: Model) -> None:
    """Execute the request on the model, and raise Violation unless the responses are equal."""
    request, got = operation.request, type(operation.response)()
    got.CopyFrom(operation.response)
    _clear_headers(got)
    due = model.execute(request)
    if got == due:
        return
    if operation.is_read and is_the_same_but_for_ties(request, got, due, model.select(request)):
        return
    raise Violation(f"{operation}: {_difference(got, due)}")


def _clear_headers(response: Any) -> None:
    response.ClearField("header")
    if isinstance(response, pb.TxnResponse):
        for part in response.responses:
            _clear_headers(getattr(part, part.WhichOneof("response")))


def _difference(got: Any, due: Any) -> str:
    if isinstance(got, pb.RangeResponse):
        for one, other in zip(got.kvs, due.kvs, strict=False):
            if one != other:
                return f"answered {brief(one)}, should be {brief(other)}"
        found, wanted = ((len(one.kvs), one.count, one.more) for one in (got, due))
        return f"answered {found} as keys, count and more, should be {wanted}"
    return f"answered {brief(got)}, should be {brief(due)}"
