"""The stored form of leases, as in etcd's `lease` bucket, and of the keys attached to them.

Expiry is the lessor's job. All writes here are part of the store's current pass.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from dualmode.api.key_range import prefix_end
from dualmode.errors import StorageError
from dualmode.runtime.frozen import frozen
from dualmode.runtime.varints import read_varint, varint
from dualmode.storage.mvcc import rows
from dualmode.storage.read_limits import first

if TYPE_CHECKING:
    from dualmode.storage.mvcc.pending_writes import PendingRows
    from dualmode.storage.view import View

_UINT64 = (1 << 64) - 1


@frozen
class LeaseRow:
    """The persistent part of a lease (`leasepb.Lease`)."""

    lease_id: int
    ttl_seconds: int
    remaining_seconds: int = 0  # 0 if the lease has no checkpoint.


class Leases:
    """The lease and attachment rows, including the changes of the current pass."""

    def __init__(self, pending: PendingRows) -> None:
        self._pending = pending
        #: Called with the lease ID whenever a key is attached to a lease.
        self.on_attach: Callable[[int], None] = lambda lease_id: None

    def save(self, lease_id: int, ttl_seconds: int, remaining_seconds: int = 0) -> None:
        """Create or update a lease."""
        self._pending.put(lease_row(lease_id), encode_lease(LeaseRow(lease_id, ttl_seconds, remaining_seconds)))

    def remove(self, lease_id: int) -> None:
        """Delete a lease. The caller must first delete its keys, which detaches them."""
        self._pending.put(lease_row(lease_id), None)

    def get(self, lease_id: int) -> LeaseRow | None:
        """Return the lease, or None if it does not exist."""
        stored = self._pending.get(lease_row(lease_id))
        return None if stored is None else decode_lease(stored)

    def all(self) -> list[LeaseRow]:
        """Return all leases, ordered by unsigned ID."""
        prefix = rows.bucket_prefix(b"lease")
        return [decode_lease(value) for _, value in self._pending.rows(prefix, prefix_end(prefix))]

    def attach(self, key: bytes, lease_id: int) -> None:
        """Attach `key` to the lease."""
        self._pending.put(rows.attachment_prefix(lease_id) + key, b"")
        self.on_attach(lease_id)

    def detach(self, key: bytes, lease_id: int) -> None:
        """Detach `key` from the lease."""
        self._pending.put(rows.attachment_prefix(lease_id) + key, None)

    def keys_of(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to the lease, sorted."""
        return self.keys_from(lease_id, b"", 0)

    def keys_from(self, lease_id: int, start: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys (0: all) from `start` on that are attached to the lease."""
        prefix = rows.attachment_prefix(lease_id)
        return [row[len(prefix) :] for row, _ in first(self._pending.rows(prefix + start, prefix_end(prefix)), limit)]

    def first_key(self, lease_id: int, low: bytes, high: bytes | None) -> bytes | None:
        """Return the first key in [low, high) that is attached to the lease, if any. A `high` of None is unbounded."""
        prefix = rows.attachment_prefix(lease_id)
        for row, _ in self._pending.rows(prefix + low, prefix_end(prefix) if high is None else prefix + high):
            return row[len(prefix) :]
        return None

    def view(self) -> AttachmentView:
        """Return the attachments as they are now, for reading them in steps. Only valid between batches."""
        return AttachmentView(self._pending.backend.view())


class AttachmentView:
    """The keys that were attached to each lease at one moment. Close it soon, because it keeps old data alive."""

    def __init__(self, view: View) -> None:
        self._view = view

    def keys_from(self, lease_id: int, start: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys from `start` on that are attached to the lease."""
        prefix = rows.attachment_prefix(lease_id)
        return [row[len(prefix) :] for row, _ in self._view.rows(prefix + start, prefix_end(prefix), limit)]

    def first_from(self, lease_id: int, start: bytes | None) -> tuple[int, bytes] | None:
        """Return the first lease ID and key from this lease's key `start` on, in the order of unsigned IDs, if any.

        A `start` of None skips all keys of this lease.
        """
        prefix = rows.attachment_prefix(lease_id)
        for row, _ in self._view.rows(prefix_end(prefix) if start is None else prefix + start, rows.BUCKET, 1):
            return int.from_bytes(row[len(rows.ATTACHMENT) : len(prefix)], "big", signed=True), row[len(prefix) :]
        return None

    def close(self) -> None:
        """Release the view."""
        self._view.close()


def lease_row(lease_id: int) -> bytes:
    """Return the key of a lease's row."""
    return rows.bucket_prefix(b"lease") + (lease_id & _UINT64).to_bytes(8, "big")


def encode_lease(lease: LeaseRow) -> bytes:
    """Serialize `leasepb.Lease { ID = 1, TTL = 2, RemainingTTL = 3 }`, omitting zero fields."""
    numbers = (lease.lease_id, lease.ttl_seconds, lease.remaining_seconds)
    return b"".join(bytes((8 * field,)) + varint(number) for field, number in enumerate(numbers, 1) if number)


def decode_lease(data: bytes) -> LeaseRow:
    """Parse a `leasepb.Lease`, ignoring unknown integer fields. Raises `StorageError` if it is malformed."""
    numbers = [0, 0, 0, 0]
    position = 0
    try:
        while position < len(data):
            tag, position = read_varint(data, position)
            number, position = read_varint(data, position)
            if tag & 7:
                raise StorageError(f"a stored lease has an unknown field (tag 0x{tag:02x})")
            if 8 <= tag <= 24:
                numbers[tag >> 3] = number - (1 << 64) if number >> 63 else number
    except IndexError:
        raise StorageError("a stored lease ends inside a number") from None
    return LeaseRow(*numbers[1:])
