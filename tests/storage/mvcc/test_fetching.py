"""A thread's reads are bounded in bytes."""

from dualmode.storage.mvcc import fetching, large_records, rows


def test_a_thread_reads_all_targets_but_holds_few_large_records_and_hands_over_no_head_row(store):
    keys = [b"%d" % number for number in range(6)]
    store.begin_batch()
    store.put_all([(key, bytes(fetching.THREAD_BYTES * 2 // 5)) for key in keys])
    store.put(b"small", b"v")
    store.end_batch(1, 1)
    counts = []

    def get_many(wanted):
        counts.append(len(wanted))
        return store.backend.get_many(wanted)

    heads = [rows.HEAD + key for key in (b"small", b"absent", *keys[:4])]
    records = fetching.fetch(get_many, [*heads, large_records.reference_to(2, 4), large_records.reference_to(2, 5)])
    assert counts == [6, 2, 2, 1, 1]
    assert records == {rows.revision_row(2, sub): store.get(keys[sub]) for sub in range(3)}
