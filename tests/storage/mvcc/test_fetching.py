"""A thread's reads are bounded in bytes."""

from types import SimpleNamespace

from dualmode.storage.mvcc import fetching, large_records, rows
from dualmode.storage.thread_reads import ThreadReads


def test_a_thread_reads_all_targets_but_holds_few_large_records_and_hands_over_no_head_row(store):
    keys = [b"%d" % number for number in range(6)]
    store.begin_batch()
    store.put_all([(key, bytes(fetching.THREAD_BYTES * 2 // 5)) for key in keys])
    store.put(b"small", b"v")
    store.put(b"huge", bytes(fetching.THREAD_BYTES))
    store.end_batch(1, 1)
    counts = []

    def get_many(wanted):
        counts.append(len(wanted))
        return store.backend.get_many(wanted)

    heads = [rows.HEAD + key for key in (b"huge", b"small", b"absent", *keys[:4])]
    records = fetching.fetch(
        ThreadReads(SimpleNamespace(get_many=get_many)),
        [*heads, large_records.reference_to(2, 4), large_records.reference_to(2, 5)],
    )
    assert counts == [7, 1, 2, 2, 1, 1]
    assert records == {rows.revision_row(2, sub): store.get(keys[sub]) for sub in range(2)}
