"""Decides: a TxnRequest taken apart, once: what the checks, the quota, the gate, and the three passes of a Txn walk.

Asking a protobuf message for a field, or for which operation it holds, costs more than what is then done with the
answer. So it is asked here, and everything else walks plain objects. Most transactions need not even be asked: see
`transaction_fast_path`.
"""

from __future__ import annotations

import sys
from typing import Any, Final, Protocol

from dualmode.api import etcdserverpb

#: Which operation a RequestOp holds, by its field number there; NOTHING when it holds none.
NOTHING: Final = 0
RANGE: Final = 1
PUT: Final = 2
DELETE_RANGE: Final = 3
TXN: Final = 4

_KINDS: Final = {None: NOTHING, "request_range": RANGE, "request_put": PUT, "request_delete_range": DELETE_RANGE}
_WANTED: Final = ("version", "create_revision", "mod_revision", "value", "lease")
#: Who takes an entry apart that is in the log asks for no limit: its proposer did.
UNLIMITED: Final = sys.maxsize

#: Key and value of a put that has nothing else.
PlainPut = tuple[bytes, bytes]


def have_distinct_keys(puts: list[PlainPut]) -> bool:
    """Whether each put has a key, and another one than the others."""
    if len(puts) == 1:
        return bool(puts[0][0])
    keys = {key for key, _ in puts}
    return len(keys) == len(puts) and b"" not in keys


class Compare:
    """One condition. `wanted` is the value its target is held against; 0 for a target this version does not know."""

    __slots__ = ("key", "range_end", "result", "target", "wanted")

    def __init__(self, key: bytes, range_end: bytes, result: int, target: int, wanted: Any) -> None:
        self.key = key
        self.range_end = range_end
        self.result = result
        self.target = target
        self.wanted = wanted


class Operation:
    """One operation of a branch: `request` is the protobuf message of `kind`, a `Transaction` for TXN."""

    __slots__ = ("kind", "request")

    def __init__(self, kind: int, request: Any) -> None:
        self.kind = kind
        self.request = request


class RangeReader(Protocol):
    """A reader for the ranges of a transaction being applied. It must not change the store or raise `RpcError`."""

    def read(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> bytes:
        """Return the serialized RangeResponse, which starts with `header_field`."""


class SkipRanges:
    """The `RangeReader` of a member that does not respond to the transaction."""

    def read(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> bytes:
        return header_field


SKIP_RANGES: Final = SkipRanges()


class Transaction:
    """What a TxnRequest holds. `puts` is there when `success` is known to be plain puts and nothing else, one or more:
    whoever can do with those pairs need not look at the operations, which are only made when somebody asks for them.

    One that has more compares or operations in a branch than it may is not taken apart further: `is_too_long` says so,
    whoever checks it refuses it, and until then it has cost nothing.
    """

    __slots__ = ("_success", "compares", "failure", "is_too_long", "puts", "range_reader")

    def __init__(
        self,
        compares: list[Compare],
        success: list[Operation] | None,
        failure: list[Operation],
        puts: list[PlainPut] | None = None,
        is_too_long: bool = False,
    ) -> None:
        self.compares = compares
        self._success = success
        self.failure = failure
        self.puts = puts
        self.is_too_long = is_too_long
        #: Also used for nested transactions. None reads ranges directly from the store, without any bound.
        self.range_reader: RangeReader | None = None

    @property
    def success(self) -> list[Operation]:
        """What is done when all compares hold."""
        if self._success is None:
            put = etcdserverpb.PutRequest
            self._success = [Operation(PUT, put(key=key, value=value)) for key, value in self.puts or ()]
        return self._success


def parse_transaction(request: Any, max_operations: int = UNLIMITED) -> Transaction:
    """A TxnRequest as a `Transaction`."""
    compares, success, failure = request.compare, request.success, request.failure
    longest = max(len(compares), len(success), len(failure))
    if longest > max_operations:
        return Transaction([], [], [], is_too_long=True)
    # A nested transaction gets what the longest list of its parent leaves, so nesting cannot multiply the work.
    left = max_operations - longest
    return Transaction(
        [compare_of(compare) for compare in compares],
        [operation_of(operation, left) for operation in success],
        [operation_of(operation, left) for operation in failure],
    )


def compare_of(message: Any) -> Compare:
    """A protobuf Compare as a `Compare`."""
    target = message.target
    wanted = getattr(message, _WANTED[target]) if 0 <= target < len(_WANTED) else 0
    return Compare(message.key, message.range_end, message.result, target, wanted)


def operation_of(message: Any, max_operations: int) -> Operation:
    """A RequestOp as an `Operation`."""
    name = message.WhichOneof("request")
    if name == "request_put":
        return Operation(PUT, message.request_put)
    if name == "request_txn":
        return Operation(TXN, parse_transaction(message.request_txn, max_operations))
    return Operation(_KINDS[name], None if name is None else getattr(message, name))
