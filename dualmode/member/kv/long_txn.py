"""Transaction responses that are too large for one event-loop iteration, produced in chunks."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import NamedTuple

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.errors import LimitReached
from dualmode.member.kv import record_steps
from dualmode.member.kv.long_range import COUNTED_HERE, KEPT_BYTES, LongRange
from dualmode.member.kv.range_limit import RangeLimit
from dualmode.member.kv.record_steps import Overlay, StepBounds
from dualmode.member.state.kv import ranges, transaction_run
from dualmode.member.state.kv.transaction import RANGE, Compare, Operation, Transaction
from dualmode.storage.view import View

#: The parts of a response in order: serialized fields, and ranges that have been measured.
_Parts = list[bytes | LongRange]


class DeferredRange(NamedTuple):
    """A range of a writing transaction that is read after the transaction has been applied."""

    request: etcdserverpb.RangeRequest
    header_field: bytes
    revision: int  #: the revision to read from the view, or 0 for its newest
    overlay: Overlay  #: changes that the range must see but that the view lacks


class DeferredRanges:
    """The deferred ranges of one writing transaction, and the view that they read."""

    def __init__(self, view: View) -> None:
        self.view = view
        #: Positions count all executed ranges of the transaction, including nested ones, from 0.
        self.by_position: dict[int, DeferredRange] = {}


class LongTxn:
    """A TxnResponse whose ranges are read from one view. Call `measure` until it returns True, then send `pieces`."""

    def __init__(self, view: View, range_limit: RangeLimit, bounds: StepBounds) -> None:
        self._view = view
        self._range_limit = range_limit
        self._bounds = bounds
        self._parts: _Parts = []
        self._measuring: Iterator[None] = iter(())
        #: Totals of the ranges measured so far.
        self._sent_keys = self._sent_bytes = 0
        self.size_bytes = 0

    def measure(self) -> bool:
        """Do one step and return whether `size_bytes` is final. Raises COMPACTED, FUTURE_REVISION or `LimitReached`."""
        for _ in self._measuring:
            return False
        self.size_bytes = _size_of(self._parts)
        return True

    def pieces(self) -> Iterator[bytes]:
        """Yield the serialized response, one step per chunk. Chunks may be empty."""
        for part in self._parts:
            if isinstance(part, LongRange):
                yield from part.pieces()
            else:
                yield part

    def close(self) -> None:
        """Release the view."""
        self._view.close()

    def _add_range(self, deferred: DeferredRange, parts: _Parts) -> Generator[None, None, None]:
        other_keys, other_bytes = self._sent_keys, self._sent_bytes
        response = LongRange(
            self._view,
            deferred.request,
            deferred.revision,
            deferred.header_field,
            COUNTED_HERE,
            lambda keys, size_bytes: self._range_limit.check(keys, size_bytes, other_keys, other_bytes),
            self._bounds,
            KEPT_BYTES - other_bytes,
            deferred.overlay,
        )
        while not response.measure():
            yield
        self._sent_keys += response.sent_keys
        self._sent_bytes += response.sent_bytes
        parts.append(response)


class LongReadTxn(LongTxn):
    """The response to a read-only transaction. `revision` is the view's newest revision and `compacted` its oldest."""

    def __init__(
        self,
        view: View,
        transaction: Transaction,
        revision: int,
        compacted: int,
        header_field: bytes,
        range_limit: RangeLimit,
        bounds: StepBounds,
    ) -> None:
        super().__init__(view, range_limit, bounds)
        self._revision = revision
        self._compacted = compacted
        self._parts.append(header_field)
        self._measuring = self._add_transaction(transaction, self._parts)

    def _add_transaction(self, transaction: Transaction, parts: _Parts) -> Generator[None, None, None]:
        """Add the fields that follow the header."""
        has_succeeded = True
        for compare in transaction.compares:
            has_succeeded = has_succeeded and (yield from self._holds(compare))
        if has_succeeded:
            parts.append(transaction_run.SUCCEEDED)
        for operation in transaction.success if has_succeeded else transaction.failure:
            inner: _Parts = []
            yield from self._add_operation(operation, inner)
            _add_response(operation.kind == RANGE, inner, parts)

    def _add_operation(self, operation: Operation, parts: _Parts) -> Generator[None, None, None]:
        if operation.kind != RANGE:
            parts.append(transaction_run.NO_HEADER)
            yield from self._add_transaction(operation.request, parts)
            return
        request = operation.request
        if request.revision > self._revision:
            raise errors.FUTURE_REVISION
        if request.revision and request.revision < self._compacted:
            raise errors.COMPACTED
        revision = request.revision if 0 < request.revision != self._revision else 0
        header_field = transaction_run.inner_header(self._revision)
        yield from self._add_range(DeferredRange(request, header_field, revision, []), parts)

    def _holds(self, compare: Compare) -> Generator[None, None, bool]:
        has_keys = False
        for kvs in record_steps.records(self._view, compare.key, compare.range_end, 0, self._bounds):
            has_keys = has_keys or bool(kvs)
            for kv in kvs:
                if not transaction_run.record_holds(kv, compare):
                    return False
            yield
        return has_keys or transaction_run.holds_for_nothing(compare)


class LongWriteTxn(LongTxn):
    """The response to a writing transaction that has been applied. In `message`, the deferred ranges are empty."""

    def __init__(self, message: bytes, deferred: DeferredRanges, range_limit: RangeLimit, bounds: StepBounds) -> None:
        super().__init__(deferred.view, range_limit, bounds)
        self._deferred = deferred
        self._position = -1
        self._response = etcdserverpb.TxnResponse.FromString(message)
        self._measuring = self._add_transaction(self._response, self._parts)

    def measure(self) -> bool:
        try:
            return super().measure()
        except LimitReached as error:
            revision = self._response.header.revision
            what = f"the transaction was applied (revision {revision}), but its ranges are too large to return"
            raise LimitReached(error.option, what) from None

    def _add_transaction(self, response: etcdserverpb.TxnResponse, parts: _Parts) -> Generator[None, None, None]:
        parts.append(etcdserverpb.TxnResponse(header=response.header, succeeded=response.succeeded).SerializeToString())
        for operation in response.responses:
            inner: _Parts = []
            is_range = operation.HasField("response_range")
            self._position += is_range
            if operation.HasField("response_txn"):
                yield from self._add_transaction(operation.response_txn, inner)
                _add_response(False, inner, parts)
            elif is_range and self._position in self._deferred.by_position:
                yield from self._add_range(self._deferred.by_position[self._position], inner)
                _add_response(True, inner, parts)
            else:
                self._count_inline(operation.response_range)
                parts.append(etcdserverpb.TxnResponse(responses=[operation]).SerializeToString())

    def _count_inline(self, response: etcdserverpb.RangeResponse) -> None:
        size_bytes = sum([len(ranges.field(kv.SerializeToString())) for kv in response.kvs])
        self._range_limit.check(len(response.kvs), size_bytes, self._sent_keys, self._sent_bytes)
        self._sent_keys += len(response.kvs)
        self._sent_bytes += size_bytes


def _add_response(is_range: bool, inner: _Parts, parts: _Parts) -> None:
    """Add a ResponseOp that consists of `inner`, which is a range or a nested transaction."""
    tag = transaction_run.RANGE_ANSWER if is_range else transaction_run.TXN_ANSWER
    parts.append(transaction_run.response_start(tag, _size_of(inner)))
    parts += inner


def _size_of(parts: _Parts) -> int:
    return sum([part.size_bytes if isinstance(part, LongRange) else len(part) for part in parts])
