"""A store that counts its scans, for tests of cached key counts."""

from typing import Any

from dualmode.member.state.kv.counts import CountBounds, Counts
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View


class CountingStore:
    """A wrapper around the store that counts its scans."""

    def __init__(self, wrapped: Store) -> None:
        self.wrapped = wrapped
        self.scans = self.scanned_keys = self.views = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self.wrapped, name)

    def count(self, key: bytes, range_end: bytes = b"", revision: int = 0) -> int:
        self.scans += 1
        return self.wrapped.count(key, range_end, revision)

    def view_at(self, revision: int) -> View:
        self.views += 1
        return self.wrapped.view_at(revision)

    def count_page(self, key: bytes, range_end: bytes, limit: int) -> tuple[int, bytes | None]:
        number, rest = self.wrapped.count_page(key, range_end, limit)
        self.scanned_keys += number
        return number, rest

    def counts(self, **bounds: int) -> Counts:
        """Return a `Counts` that is notified of all changes."""
        store: Any = self
        counts = Counts(store, CountBounds(**bounds))
        self.wrapped.listeners.append(counts)
        return counts


def write(store: CountingStore, *keys: bytes, delete: bytes = b"", delete_end: bytes = b"") -> None:
    """Apply one transaction in its own batch."""
    store.begin_batch()
    store.begin_transaction()
    if delete:
        store.delete_range(delete, delete_end)
    for key in keys:
        store.put(key, b"v")
    store.commit_transaction()
    store.end_batch(store.applied_index + 1, 1)
