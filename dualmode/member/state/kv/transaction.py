"""A TxnRequest converted to plain objects, for validation, quotas, authorization and execution.

Reading a protobuf field costs more than the work done with it, so each field is read only once, here. `fast_path`
builds the same objects for common requests without protobuf.
"""

from __future__ import annotations

import sys
from typing import Any, Final, Protocol, TypeAlias

from dualmode.api import etcdserverpb
from dualmode.member.state.kv.deferred_ranges import DeferredRanges

#: Operation kinds, numbered like the fields of a RequestOp. NOTHING is an empty RequestOp.
NOTHING: Final = 0
RANGE: Final = 1
PUT: Final = 2
DELETE_RANGE: Final = 3
TXN: Final = 4

_KINDS: Final = {None: NOTHING, "request_range": RANGE, "request_put": PUT, "request_delete_range": DELETE_RANGE}
_WANTED: Final = ("version", "create_revision", "mod_revision", "value", "lease")
#: The operation limit for entries from the log, which their proposer has already checked.
UNLIMITED: Final = sys.maxsize

#: The key and value of a put that has no other fields.
PlainPut = tuple[bytes, bytes]


def have_distinct_keys(puts: list[PlainPut]) -> bool:
    """Return whether all puts have non-empty, distinct keys."""
    if len(puts) == 1:
        return bool(puts[0][0])
    keys = {key for key, _ in puts}
    return len(keys) == len(puts) and b"" not in keys


class Compare:
    """One comparison. `wanted` is its operand, or 0 if the target is unknown."""

    __slots__ = ("key", "range_end", "result", "target", "wanted")

    def __init__(self, key: bytes, range_end: bytes, result: int, target: int, wanted: Any) -> None:
        self.key = key
        self.range_end = range_end
        self.result = result
        self.target = target
        self.wanted = wanted


class Operation:
    """One operation of a branch. `request` is the protobuf message for `kind`, or a `Transaction` for TXN."""

    __slots__ = ("kind", "request")

    def __init__(self, kind: int, request: Any) -> None:
        self.kind = kind
        self.request = request


class RangeSource(Protocol):
    """A reader for the ranges of a transaction."""

    def read(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> bytes:
        """Return the serialized RangeResponse, which starts with `header_field`."""


class RangeReader(RangeSource, Protocol):
    """A reader for the ranges of a transaction being applied. It must not change the store or raise `RpcError`."""

    def defer(self, deferred: DeferredRanges) -> None:
        """Take over all reads of a paused entry, whose response leaves them empty. `read` is not called for it."""


class SkipRanges:
    """The `RangeReader` of a member that does not respond to the transaction."""

    def read(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> bytes:
        return header_field

    def defer(self, deferred: DeferredRanges) -> None:
        deferred.view.close()


SKIP_RANGES: Final = SkipRanges()


class DeletionWithPrevious:
    """A DeleteRangeRequest with `prev_kv` on the member that responds, which may have to stream the previous values."""

    __slots__ = ("key", "prev_kv", "range_end", "range_reader")

    def __init__(self, key: bytes, range_end: bytes, range_reader: RangeReader) -> None:
        self.key = key
        self.range_end = range_end
        self.prev_kv = True
        self.range_reader = range_reader


#: The two forms of a DeleteRange.
Deletion: TypeAlias = etcdserverpb.DeleteRangeRequest | DeletionWithPrevious


class Transaction:
    """The contents of a TxnRequest.

    `puts` is set if the success branch is known to consist of one or more plain puts. The `success` operations are then
    only built on demand.

    A request with too many comparisons or operations is left empty and marked `is_too_long`, so that rejecting it is
    cheap.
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
        """The operations to run if all comparisons hold."""
        if self._success is None:
            put = etcdserverpb.PutRequest
            self._success = [Operation(PUT, put(key=key, value=value)) for key, value in self.puts or ()]
        return self._success


def parse_transaction(request: etcdserverpb.TxnRequest, max_operations: int = UNLIMITED) -> Transaction:
    """Convert a protobuf TxnRequest to a `Transaction`."""
    compares, success, failure = request.compare, request.success, request.failure
    longest = max(len(compares), len(success), len(failure))
    if longest > max_operations:
        return Transaction([], [], [], is_too_long=True)
    # A nested transaction gets what its parent's longest list leaves of the limit, so nesting cannot multiply the work.
    left = max_operations - longest
    return Transaction(
        [compare_of(compare) for compare in compares],
        [operation_of(operation, left) for operation in success],
        [operation_of(operation, left) for operation in failure],
    )


def compare_of(message: etcdserverpb.Compare) -> Compare:
    """Convert a protobuf Compare to a `Compare`."""
    target = message.target
    wanted = getattr(message, _WANTED[target]) if 0 <= target < len(_WANTED) else 0
    return Compare(message.key, message.range_end, message.result, target, wanted)


def operation_of(message: etcdserverpb.RequestOp, max_operations: int) -> Operation:
    """Convert a protobuf RequestOp to an `Operation`."""
    name = message.WhichOneof("request")
    if name == "request_put":
        return Operation(PUT, message.request_put)
    if name == "request_txn":
        return Operation(TXN, parse_transaction(message.request_txn, max_operations))
    return Operation(_KINDS[name], None if name is None else getattr(message, name))
