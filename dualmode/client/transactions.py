"""Decides: transactions as a program writes them.

etcd.transact(Key("balance").value == "100", then=[Put("balance", "90")], otherwise=[Get("balance")])
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import index
from typing import Any, Final, NamedTuple, SupportsIndex

from dualmode.api import etcdserverpb as pb
from dualmode.client.values import DeleteResult, KeyValue, KeyValues, PutResult, Text, as_bytes, prefix_interval


class Condition:
    """A comparison, made by `Key`. There is no truth in it: the server finds out."""

    __slots__ = ("message",)

    def __init__(self, key: bytes, field: str, relation: str, operand: Any) -> None:
        target = {"create_revision": "CREATE", "mod_revision": "MOD"}.get(field, field.upper())
        self.message = pb.Compare(key=key, target=target, result=relation, **{field: operand})

    def __repr__(self) -> str:
        return f"<dualmode.Condition {shown(self.message)}>"

    def __bool__(self) -> bool:
        raise TypeError("a condition is judged by the server: give it to transact()")


class _Field:
    """One side of a comparison."""

    __slots__ = ("_key", "_name")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, key: bytes, name: str) -> None:
        self._key = key
        self._name = name

    def _compare(self, relation: str, operand: Any) -> Condition:
        compared = as_bytes(operand) if self._name == "value" else index(operand)
        return Condition(self._key, self._name, relation, compared)

    def __eq__(self, operand: object) -> Condition:  # type: ignore[override]
        return self._compare("EQUAL", operand)

    def __ne__(self, operand: object) -> Condition:  # type: ignore[override]
        return self._compare("NOT_EQUAL", operand)

    def __lt__(self, operand: Text | SupportsIndex) -> Condition:
        return self._compare("LESS", operand)

    def __gt__(self, operand: Text | SupportsIndex) -> Condition:
        return self._compare("GREATER", operand)


class Key:
    """What a transaction can ask of a key: `value`, `version`, `create_revision`, `mod_revision` and `lease`, each to
    be compared by `==`, `!=`, `<` or `>`; and the two below."""

    __slots__ = ("create_revision", "lease", "mod_revision", "value", "version")

    def __init__(self, key: Text) -> None:
        name = as_bytes(key)
        self.value = _Field(name, "value")
        self.version = _Field(name, "version")
        self.create_revision = _Field(name, "create_revision")
        self.mod_revision = _Field(name, "mod_revision")
        self.lease = _Field(name, "lease")

    @property
    def exists(self) -> Condition:
        """There is such a key."""
        return self.create_revision > 0

    @property
    def is_missing(self) -> Condition:
        """There is none."""
        return self.create_revision == 0


class _Operation:
    """What a transaction does."""

    __slots__ = ("message",)
    message: Any

    def __repr__(self) -> str:
        return f"<dualmode.{type(self).__name__} {shown(self.message)}>"


class Put(_Operation):
    """Sets a key."""

    __slots__ = ()

    def __init__(self, key: Text, value: Text, *, lease: SupportsIndex = 0, previous: bool = False) -> None:
        put = pb.PutRequest(key=as_bytes(key), value=as_bytes(value), lease=lease.__index__(), prev_kv=previous)
        self.message = pb.RequestOp(request_put=put)


class Get(_Operation):
    """Reads a key, or with `prefix=True` all that begin with it."""

    __slots__ = ()

    def __init__(self, key: Text, *, prefix: bool = False) -> None:
        first, end = prefix_interval(key) if prefix else (as_bytes(key), b"")
        self.message = pb.RequestOp(request_range=pb.RangeRequest(key=first, range_end=end))


class Delete(_Operation):
    """Deletes a key, or with `prefix=True` all that begin with it."""

    __slots__ = ()

    def __init__(self, key: Text, *, prefix: bool = False, previous: bool = False) -> None:
        first, end = prefix_interval(key) if prefix else (as_bytes(key), b"")
        delete = pb.DeleteRangeRequest(key=first, range_end=end, prev_kv=previous)
        self.message = pb.RequestOp(request_delete_range=delete)


Operation = Put | Get | Delete
Answer = PutResult | KeyValues | DeleteResult


class Transaction(NamedTuple):
    """What came of it: whether the conditions held, and an answer for each operation. True if they held."""

    succeeded: bool
    answers: list[Answer]
    revision: int

    def __bool__(self) -> bool:
        return self.succeeded


def request_of(when: Condition | Iterable[Condition], then: Sequence[Operation], otherwise: Sequence[Operation]) -> Any:
    """A TxnRequest."""
    conditions = [when] if isinstance(when, Condition) else list(when)
    return pb.TxnRequest(
        compare=[one.message for one in conditions],
        success=[one.message for one in then],
        failure=[one.message for one in otherwise],
    )


def shown(message: Any) -> str:
    """A message in one line, for who looks at it."""
    return " ".join(str(message).split())


def previous_of(message: Any) -> KeyValue | None:
    """Of a PutResponse or an Event."""
    return KeyValue.of(message.prev_kv) if message.HasField("prev_kv") else None


def put_result(answer: Any) -> PutResult:
    """From a PutResponse."""
    return PutResult(answer.header.revision, previous_of(answer))


def delete_result(answer: Any) -> DeleteResult:
    """From a DeleteRangeResponse."""
    return DeleteResult(answer.header.revision, answer.deleted, [KeyValue.of(one) for one in answer.prev_kvs])


#: Field of a ResponseOp -> what makes its answer.
_ANSWERS: Final = {
    "response_put": put_result,
    "response_range": KeyValues,
    "response_delete_range": delete_result,
}


def transaction_of(answer: Any) -> Transaction:
    """From a TxnResponse. The parts have no revision of their own on the wire."""
    answers: list[Any] = []
    for one in answer.responses:
        field = one.WhichOneof("response")
        part = getattr(one, field)
        part.header.revision = answer.header.revision
        answers.append(_ANSWERS[field](part))
    return Transaction(answer.succeeded, answers, answer.header.revision)
