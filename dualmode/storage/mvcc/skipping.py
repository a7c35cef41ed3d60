"""Continue a store at a much later revision, as `etcdutl snapshot restore --bump-revision` does."""

from __future__ import annotations

from collections.abc import Callable

from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store


def mark_revision(put: Callable[[bytes, bytes], object], state: rows.StoreState, revision: int) -> None:
    """Write a record with an empty key and value at `revision`. etcd takes its revision from the last record."""
    row = rows.revision_row(revision, 0)
    put(row, b"")
    put(rows.history_row(b"", revision, 0), b"")
    state.record_count += 1
    state.record_bytes += len(row) - 1 + rows.RECORD_OVERHEAD_BYTES


def skip_to(store: Store, revision: int) -> None:
    """Raise the revision of a store that serves no clients, in one atomic write. Raises `StorageError`."""
    batch, state = store.backend.new_batch(), rows.StoreState.decode(store.state.encode())
    mark_revision(batch.put, state, revision)
    state.revision = revision
    batch.put(rows.STATE, state.encode())
    if store.digest.is_complete:
        batch.put(rows.DIGEST, store.digest.encode(revision))
    store.backend.write(batch)
    store.replace_backend(store.backend)
