"""Decides: what the log entries that grant, revoke and checkpoint leases do; the same on every member.

The applier calls these inside a pass of the store, so that a lease, its keys and the applied index change together.
`header_field` gives the header of the answer (field 1, tag and length included) for the revision after the change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

from dualmode import errors
from dualmode.runtime.varints import varint

#: etcd refuses longer leases: 9e9 seconds still fits a Go duration.
MAX_LEASE_TTL_SECONDS: Final = 9_000_000_000

HeaderField = Callable[[], bytes]


class LeaseRegistry(Protocol):
    """Which leases there are. Entries change it; who counts the time of leases keeps it (`member/lease/lessor.py`)."""

    #: Whether what remained of a lease at its last checkpoint outlives a restart, in clusters older than 3.6.
    keeps_checkpoints: bool

    def has(self, lease_id: int) -> bool:
        """Whether a lease exists."""

    def grant(self, lease_id: int, ttl_seconds: int) -> int:
        """Makes a lease that is not there yet. Gives its time to live: a very short one is raised to the shortest that
        outlives a change of leader."""

    def revoke(self, lease_id: int) -> None:
        """Forgets a lease. Raises LEASE_NOT_FOUND."""

    def checkpoint(self, lease_id: int, remaining_seconds: int) -> int | None:
        """Notes what remains of a lease. Gives its time to live, None when there is no such lease."""


class LeaseRows(Protocol):
    """Rows of leases and of the keys attached to them (`storage.leases.Leases`)."""

    def save(self, lease_id: int, ttl_seconds: int, remaining_seconds: int = 0) -> None: ...

    def remove(self, lease_id: int) -> None: ...

    def keys_of(self, lease_id: int) -> Iterable[bytes]:
        """In ascending order."""


class KeyDeletion(Protocol):
    """What revoking needs of the store (`storage.mvcc.Store`)."""

    def begin_transaction(self) -> None: ...

    def commit_transaction(self) -> None: ...

    def delete_range(self, key: bytes, range_end: bytes) -> list[bytes]: ...


def apply_grant(book: LeaseRegistry, rows: LeaseRows, request: Any, header_field: HeaderField) -> bytes:
    """Grants what a LeaseGrantRequest asks for; gives the serialised LeaseGrantResponse.

    Raises LEASE_NOT_FOUND (id 0), LEASE_TTL_TOO_LARGE, LEASE_EXISTS.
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
    return header_field() + b"\x10" + varint(lease_id) + b"\x18" + varint(ttl_seconds)


def apply_revoke(
    store: KeyDeletion,
    book: LeaseRegistry,
    rows: LeaseRows,
    request: Any,
    header_field: HeaderField,
    on_deleted: Callable[[int], None] = lambda keys: None,
) -> bytes:
    """Deletes the keys of a lease, in order and at one revision, then the lease; gives the LeaseRevokeResponse.
    `on_deleted` hears how many keys there were.

    A lease without keys advances no revision. Raises LEASE_NOT_FOUND.
    """
    lease_id = request.ID
    if not book.has(lease_id):
        raise errors.LEASE_NOT_FOUND
    # Deleting a key detaches it, so the rows are read to the end before the first deletion.
    keys = list(rows.keys_of(lease_id))
    store.begin_transaction()
    for key in keys:
        store.delete_range(key, b"")
    store.commit_transaction()
    on_deleted(len(keys))
    rows.remove(lease_id)
    book.revoke(lease_id)
    return header_field()


def apply_checkpoint(book: LeaseRegistry, rows: LeaseRows | None, request: Any, header_field: HeaderField) -> bytes:
    """Notes the remaining times of a LeaseCheckpointRequest; leases that are gone are passed over. Without `rows` the
    notes do not outlive a restart."""
    for one in request.checkpoints:
        ttl_seconds = book.checkpoint(one.ID, one.remaining_TTL)
        if ttl_seconds is not None and rows is not None:
            rows.save(one.ID, ttl_seconds, one.remaining_TTL)
    return header_field()
