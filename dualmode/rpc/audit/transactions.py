"""The operations of a transaction in an audit record, within a size limit that no padding can use to hide a write."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from dualmode.api import etcdserverpb as pb
from dualmode.rpc.audit.records import Record, describe_request


class Budget(NamedTuple):
    """The limits on the operations that one record lists."""

    operations: int
    size_bytes: int


#: Enough for a full transaction at the default `--max-txn-ops`.
APPLIED: Final = Budget(1024, 256 * 1024)
#: Smaller, because a client needs no permissions to be refused.
REFUSED: Final = Budget(64, 16 * 1024)

_BRANCHES: Final = ("success", "failure")
_WRITES: Final = frozenset({"request_put", "request_delete_range"})
#: The range end that stands for "all following keys".
_NO_END: Final = b"\0"

#: An operation's name in the record, and its message. Nested and empty operations have no message and are not listed.
_Operation = tuple[str, Any]


def describe_txn(txn: pb.TxnRequest, is_refused: bool, has_succeeded: bool | None) -> Record:
    """Return a transaction's operations. `has_succeeded` is None if the branch that ran is unknown.

    If they exceed the budget, only the writes that may have been applied are listed. Those that still do not fit are
    summarized by their number and a key range that contains them all.
    """
    listed, rest = _take(_operations(txn, ""), REFUSED if is_refused else APPLIED)
    if rest is None:
        return {"operations": listed}
    if is_refused:
        return {"operations": listed, "truncated": True}
    branches = _BRANCHES if has_succeeded is None else ("success" if has_succeeded else "failure",)
    writes, rest = _take(_writes(txn, "", branches), APPLIED)
    record: Record = {"operations": writes or listed, "truncated": True}
    if rest is not None:
        record["other_writes"] = _summary(message for _, message in rest)
    return record


def _take(operations: Iterator[_Operation], budget: Budget) -> tuple[list[Record], Iterator[_Operation] | None]:
    """Describe the operations that fit the budget, and return the remaining ones, or None if there are none."""
    listed: list[Record] = []
    size_bytes = 0
    for count, (name, message) in enumerate(operations, 1):
        entry: Record = {} if message is None else {"op": name, **describe_request(message)}
        size_bytes += len(json.dumps(entry))
        if count > budget.operations or size_bytes > budget.size_bytes:
            return listed, chain([(name, message)], operations)
        if entry:
            listed.append(entry)
    return listed, None


def _operations(txn: pb.TxnRequest, path: str) -> Iterator[_Operation]:
    """Yield the comparisons and the operations of both branches. `path` locates a nested transaction."""
    for compare in txn.compare:
        yield f"{path}compare", compare
    for branch in _BRANCHES:
        for operation in getattr(txn, branch):
            kind = operation.WhichOneof("request")
            if kind is None or kind == "request_txn":
                yield "", None
                yield from _operations(operation.request_txn, f"{path}{branch}.")
            else:
                yield _named(f"{path}{branch}", kind, operation)


def _writes(txn: pb.TxnRequest, path: str, branches: tuple[str, ...]) -> Iterator[_Operation]:
    """Yield the puts and deletions in `branches`, and in both branches of the transactions nested there."""
    for branch in branches:
        for operation in getattr(txn, branch):
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                yield from _writes(operation.request_txn, f"{path}{branch}.", _BRANCHES)
            elif kind in _WRITES:
                yield _named(f"{path}{branch}", kind, operation)


def _named(path: str, kind: str, operation: pb.RequestOp) -> _Operation:
    return f"{path}.{kind.removeprefix('request_')}", getattr(operation, kind)


def _summary(writes: Iterable[Any]) -> Record:
    keys, ends = [], []
    for write in writes:
        keys.append(write.key)
        ends.append(getattr(write, "range_end", b"") or write.key + b"\0")
    covering = pb.DeleteRangeRequest(key=min(keys), range_end=_NO_END if _NO_END in ends else max(ends))
    return {"count": len(keys), **describe_request(covering)}
