"""The effects of the log entries that grant, revoke and checkpoint leases.

The applier calls these functions inside an apply batch, so a lease, its keys and the applied index change atomically.
`header_field` returns the response header (field 1, including tag and length) for the revision after the change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Protocol

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.runtime.varints import varint
from dualmode.storage.leases import LeaseRow

#: The tags of a LeaseGrantResponse.
_ID: Final = b"\x10"
_TTL: Final = b"\x18"

#: etcd's limit, which keeps a TTL within the range of a Go duration.
MAX_LEASE_TTL_SECONDS: Final = 9_000_000_000

HeaderField = Callable[[], bytes]


class LeaseRegistry(Protocol):
    """The in-memory set of leases (`member.lease.lessor.AppliedLeases`)."""

    #: Whether checkpoints are persisted while the cluster version is below 3.6.
    keeps_checkpoints: bool

    def load(self, stored: Iterable[LeaseRow]) -> None:
        """Replace all leases with the stored ones."""

    def has(self, lease_id: int) -> bool:
        """Return whether the lease exists."""

    def grant(self, lease_id: int, ttl_seconds: int) -> int:
        """Create a lease and return its TTL, raised if necessary to the minimum that survives an election."""

    def revoke(self, lease_id: int) -> None:
        """Remove a lease. Raises LEASE_NOT_FOUND."""

    def checkpoint(self, lease_id: int, remaining_seconds: int) -> int | None:
        """Record a lease's remaining TTL. Return its granted TTL, or None if the lease does not exist."""


class LeaseRows(Protocol):
    """The stored leases and their attached keys (`storage.leases.Leases`)."""

    def save(self, lease_id: int, ttl_seconds: int, remaining_seconds: int = 0) -> None: ...

    def remove(self, lease_id: int) -> None: ...

    def keys_of(self, lease_id: int) -> Iterable[bytes]:
        """Return the lease's keys in ascending order."""


class KeyDeletion(Protocol):
    """The part of the store (`storage.mvcc.store.Store`) that a revocation uses."""

    def begin_transaction(self) -> None: ...

    def commit_transaction(self) -> None: ...

    def delete_range(self, key: bytes, range_end: bytes) -> list[bytes]: ...


def apply_grant(
    book: LeaseRegistry, rows: LeaseRows, request: etcdserverpb.LeaseGrantRequest, header_field: HeaderField
) -> bytes:
    """Apply a LeaseGrantRequest and return the serialized LeaseGrantResponse.

    Raises LEASE_NOT_FOUND for ID 0, LEASE_TTL_TOO_LARGE or LEASE_EXISTS.
    """
    lease_id = request.ID
    if lease_id == 0:
        raise errors.LEASE_NOT_FOUND
    if request.TTL > MAX_LEASE_TTL_SECONDS:
        raise errors.LEASE_TTL_TOO_LARGE
    if book.has(lease_id):
        raise errors.LEASE_EXISTS
    ttl_seconds = book.grant(lease_id, request.TTL)
    rows.save(lease_id, ttl_seconds)
    return header_field() + _ID + varint(lease_id) + _TTL + varint(ttl_seconds)


def apply_revoke(
    store: KeyDeletion,
    book: LeaseRegistry,
    rows: LeaseRows,
    request: etcdserverpb.LeaseRevokeRequest,
    header_field: HeaderField,
    on_deleted: Callable[[int], None] = lambda keys: None,
) -> bytes:
    """Delete a lease's keys in one revision, then the lease, and return the serialized LeaseRevokeResponse.

    `on_deleted` is called with the number of keys. A lease without keys does not advance the revision. Raises
    LEASE_NOT_FOUND.
    """
    lease_id = request.ID
    if not book.has(lease_id):
        raise errors.LEASE_NOT_FOUND
    # Deleting a key detaches it, so read all attachments before the first deletion.
    keys = list(rows.keys_of(lease_id))
    store.begin_transaction()
    for key in keys:
        store.delete_range(key, b"")
    store.commit_transaction()
    on_deleted(len(keys))
    rows.remove(lease_id)
    book.revoke(lease_id)
    return header_field()


def apply_checkpoint(
    book: LeaseRegistry, rows: LeaseRows | None, request: etcdserverpb.LeaseCheckpointRequest, header_field: HeaderField
) -> bytes:
    """Apply a LeaseCheckpointRequest, skipping unknown leases. Without `rows`, the checkpoints are not persisted."""
    for checkpoint in request.checkpoints:
        ttl_seconds = book.checkpoint(checkpoint.ID, checkpoint.remaining_TTL)
        if ttl_seconds is not None and rows is not None:
            rows.save(checkpoint.ID, ttl_seconds, checkpoint.remaining_TTL)
    return header_field()
