"""Execution of Put and DeleteRange against the store, on their own or inside a transaction."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.transaction import Deletion
from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue

#: The tags of a DeleteRangeResponse.
_DELETED_TAG: Final = b"\x10"
PREV_KVS_TAG: Final = b"\x1a"

_NOTHING: Final = (b"", 0, 0, 0, b"", 0)


class KeyLookup(Protocol):
    """The part of the store that the checks before a write use."""

    revision: int

    def get(self, key: bytes) -> bytes | None: ...


class PutTarget(Protocol):
    """The part of the store, or of a staged revision, that a put uses."""

    def get(self, key: bytes) -> bytes | None: ...

    def put(self, key: bytes, value: bytes, lease: int) -> bytes | None: ...


class WriteView(ranges.ReadView, Protocol):
    """The part of the store (`storage.mvcc.store.Store`) that a write uses during an apply batch."""

    @property
    def current_revision(self) -> int:
        """The revision that the open transaction is writing, or the current one if it has written nothing."""

    def put(self, key: bytes, value: bytes, lease: int) -> bytes | None: ...

    def delete_range(self, key: bytes, range_end: bytes) -> list[bytes]: ...


class ExistingLeases(Protocol):
    """The set of existing leases."""

    def has(self, lease_id: int) -> bool: ...


def check_put(store: KeyLookup, leases: ExistingLeases, request: etcdserverpb.PutRequest) -> None:
    """Raise KEY_NOT_FOUND if the put keeps the value or lease of a missing key, and then check its lease."""
    if (request.ignore_value or request.ignore_lease) and store.get(request.key) is None:
        raise errors.KEY_NOT_FOUND
    check_lease(leases, request)


def check_lease(leases: ExistingLeases, request: etcdserverpb.PutRequest) -> None:
    """Raise LEASE_NOT_FOUND if the put names a lease that does not exist."""
    if request.lease and not leases.has(request.lease):
        raise errors.LEASE_NOT_FOUND


def put(store: PutTarget, request: etcdserverpb.PutRequest) -> bytes | None:
    """Write a put that has passed `check_put`. Return the previous record if the request asks for it."""
    value, lease = request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        # The check saw the state before the transaction. An earlier operation may have deleted the key since, because
        # open-ended deletions escape the duplicate check. Then there is nothing to keep.
        current = store.get(request.key)
        _, _, _, _, old_value, old_lease = keyvalue.fields(current) if current is not None else _NOTHING
        if request.ignore_value:
            value = old_value
        if request.ignore_lease:
            lease = old_lease
    previous = store.put(request.key, value, lease)
    return previous if request.prev_kv else None


def delete_range(store: WriteView, request: Deletion, header_field: Callable[[], bytes]) -> bytes:
    """Delete a range and return the serialized DeleteRangeResponse. `header_field` is called after the deletion."""
    previous = store.delete_range(request.key, request.range_end)
    return delete_range_response(header_field(), len(previous), previous if request.prev_kv else [])


def delete_range_response(header: bytes, count: int, previous: list[bytes]) -> bytes:
    """Return the serialized DeleteRangeResponse for `count` keys.

    `previous` has their KeyValues if they were requested.
    """
    parts = [header]
    if count:
        parts.append(_DELETED_TAG + varint(count))
    for kv in previous:
        parts.append(PREV_KVS_TAG + varint(len(kv)))
        parts.append(kv)
    return b"".join(parts)
