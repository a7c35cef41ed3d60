"""A thread's reads are bounded in bytes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from random import Random
from types import SimpleNamespace

import pytest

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


@pytest.mark.parametrize("seed", range(20))
def test_groups_keep_the_order_and_are_as_large_as_their_limits_allow(seed):
    rng, row = Random(seed), rows.revision_row(2, 0)
    sized = [large_records.sized_reference(row, b"k", size_bytes) for size_bytes in (62, 162, 262, 962)]
    heads = rng.choices([b"\x0aa small record", large_records.reference_to(2, 0), *sized], k=40)
    most_references, most_bytes = rng.randint(1, 5), rng.choice((200, 300, 600))

    def fits(group):
        sizes = [large_records.estimated_bytes(head) or 100 for head in group if large_records.is_reference(head)]
        return len(sizes) <= 1 or (len(sizes) <= most_references and sum(sizes) <= most_bytes)

    groups = fetching.in_groups(heads, most_references, most_bytes, 100)
    assert [head for group in groups for head in group] == heads
    assert all(map(fits, groups))
    assert not any(fits([*group, following[0]]) for group, following in pairwise(groups))


def test_the_targets_of_previous_records_lead_to_them_with_and_without_a_note(store):
    store.begin_batch()
    store.put_all([(b"large", bytes(50_000)), (b"small", b"old")])
    previous = [store.get(b"large"), store.get(b"small")]
    store.put_all([(b"large", b""), (b"small", b""), (b"new", b"")])
    store.end_batch(1, 1)
    changed = [(key, 3) for key in (b"large", b"new", b"small")]
    records = fetching.fetch(ThreadReads(store.backend), store.targets_before(changed))
    assert list(records.values()) == previous
    store.backend.cold_reads.keep(records)
    assert store.targets_before(changed) == []


def test_only_what_is_not_in_memory_is_a_target(store):
    store.begin_batch()
    store.put_all([(b"large", bytes(50_000)), (b"small", b"")])
    store.end_batch(1, 1)
    assert store.targets_of_keys([b"large", b"small", b"absent"]) == [rows.HEAD + b"absent"]
    assert store.targets_of_interval(b"x", b"y", 10) == ([], 0)
    targets, scanned = store.targets_of_interval(b"a", b"z", 10)
    assert ([large_records.revision_of(target) for target in targets], scanned) == ([(2, 0)], 2)


def test_a_page_of_a_cold_store_ends_before_the_first_record_that_is_not_fetched(store):
    keys = [b"a", b"b", b"c", b"d"]
    store.begin_batch()
    store.put_all([(key, bytes(0 if key == b"b" else 50_000)) for key in keys])
    store.end_batch(1, 1)
    records, cold = [store.get(key) for key in keys], store.backend.cold_reads
    cold.is_cold = True
    for sub, expected in ((0, []), (2, records[:2]), (3, records[:3])):
        assert store.select_page(b"a", b"z", 10, 1 << 20) == (expected, True)
        cold.keep({rows.revision_row(2, sub): records[sub]})
    assert store.select_page(b"a", b"z", 10, 1 << 20) == (records, False)
