"""A thread's reads are bounded in bytes."""

import threading
from concurrent.futures import ThreadPoolExecutor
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


def test_few_threads_at_a_time_read_records_of_unknown_size():
    entered, may_leave = threading.Semaphore(0), threading.Event()

    def get_many(wanted):
        entered.release()
        may_leave.wait(20)
        return [b"record"]

    reads = ThreadReads(SimpleNamespace(get_many=get_many))
    with ThreadPoolExecutor(8) as pool:
        fetches = [pool.submit(fetching.fetch, reads, [large_records.reference_to(2, sub)]) for sub in range(8)]
        have_entered = [entered.acquire(timeout=seconds) for seconds in (20, 20, 20, 20, 0.05)]
        may_leave.set()
    assert have_entered == [True, True, True, True, False]
    assert [one.result() for one in fetches] == [{rows.revision_row(2, sub): b"record"} for sub in range(8)]


def test_the_target_for_a_large_previous_record_has_its_size(store):
    store.begin_batch()
    store.put(b"key", bytes(50_000))
    store.put(b"key", b"")
    store.end_batch(1, 1)
    [target] = store.targets_before([(b"key", 3)])
    assert large_records.revision_of(target) == (2, 0)
    assert 50_000 < large_records.estimated_bytes(target) < 50_100
