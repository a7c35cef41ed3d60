"""A compaction that is superseded by a later one before it has finished."""

from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store


def test_a_tombstone_at_the_superseded_revision_is_removed(store: Store) -> None:
    """A compaction at 3 keeps the tombstone at 3, but one at 4 that starts before it finishes must remove it."""
    store.begin_batch()
    store.put(b"a", b"")
    store.delete_range(b"a")
    store.compact(3)
    store.end_batch(1, 1)
    # The step scanned only two records, so the tombstone at revision 3 remains for now.
    assert not store.compaction_step(2)
    store.begin_batch()
    store.put(b"b", b"")
    store.compact(4)
    store.end_batch(2, 1)
    assert store.compaction_step(100)
    assert [rows.revision_of(row) for row in store.backend.keys(rows.REVISION, rows.REVISION_END)] == [(4, 0, False)]
    assert store.state.record_count == 1


def test_a_tombstone_that_the_superseded_compaction_has_recorded_as_passed_is_removed(store: Store) -> None:
    """Steps of one row store their position after each removal, here just after the tombstone at revision 3."""
    store.begin_batch()
    store.put(b"a", b"")
    store.delete_range(b"a")
    store.compact(3)
    store.end_batch(1, 1)
    while store.state.record_count > 1:
        assert not store.compaction_step(1)
    store.begin_batch()
    store.put(b"b", b"")
    store.compact(4)
    store.end_batch(2, 1)
    assert store.compaction_step(100)
    assert [rows.revision_of(row) for row in store.backend.keys(rows.REVISION, rows.REVISION_END)] == [(4, 0, False)]
