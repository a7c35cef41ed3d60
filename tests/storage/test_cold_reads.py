"""The switch for prefetching, and the bound on fetched records."""

import itertools
import time
from contextlib import closing

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.cold_reads import FETCHED_BYTES, ColdReads
from tests.storage.engines.writing import put_rows


@pytest.mark.parametrize(
    ("reads", "is_cold"),
    [
        pytest.param([(0.001, 15_000), *[(0.00001, 100)] * 3], True, id="a quarter from a cloud disk"),
        pytest.param([(0.00008, 15_000)], False, id="a local disk"),
        pytest.param([(0.003, 1_000_000)], False, id="large cached values"),
        pytest.param([(0.5, 100), *[(0.00001, 100)] * 50], False, id="a busy machine"),
    ],
)
def test_a_store_is_cold_if_its_reads_cost_more_than_prefetching(reads, is_cold):
    cold = ColdReads()
    for seconds, size_bytes in reads * 100:
        cold.note(seconds, size_bytes)
    assert cold.is_cold == is_cold


@pytest.mark.parametrize(("waiting_share", "is_cold"), [(1.0, False), (0.5, True), (0.0, True)])
def test_the_wait_for_a_processor_does_not_make_a_store_cold(waiting_share, is_cold):
    waited = [1.0]
    cold = ColdReads(lambda: sum(waited))
    for _ in range(100):
        cold.begin()
        waited.append(0.003 * waiting_share)
        cold.note(0.003, 100)
    assert cold.is_cold == is_cold


def test_quick_reads_do_not_ask_the_scheduler():
    cold = ColdReads(lambda: pytest.fail("that costs more than a read"))
    for _ in range(3):
        cold.begin()
        cold.note(0.00001, 100)
    assert not cold.is_cold


def test_the_oldest_fetched_records_make_room():
    cold, record = ColdReads(), bytes(FETCHED_BYTES // 3)
    for row in (b"a", b"b", b"b", b"c"):
        cold.keep({row: record})
    assert list(cold.fetched) == [b"b", b"c"]


def test_as_many_records_are_kept_as_fit_also_after_many_were_dropped():
    cold = ColdReads()
    for _ in range(2):
        cold.measure_again()
        assert not cold.fetched
        counts = []
        for number in range(200):
            cold.keep({b"%d" % number: bytes(FETCHED_BYTES // 32 - 1000)})
            counts.append(len(cold.fetched))
        assert counts == [*range(1, 33), *[32] * 168]
    for start in range(0, 150_000, 1000):
        cold.keep({b"empty %d" % number: b"" for number in range(start, start + 1000)})
    assert FETCHED_BYTES // 400 < len(cold.fetched) < FETCHED_BYTES // 100


@pytest.mark.parametrize(("seconds", "is_cold"), [(0.001, True), (0.00001, False)])
def test_after_a_cold_period_the_next_read_decides(seconds, is_cold):
    cold = ColdReads()
    cold.is_cold = True
    cold.measure_again()
    assert not cold.is_cold
    cold.note(seconds, 100)
    assert cold.is_cold == is_cold


def read_from_view(backend: Backend, key: bytes) -> bytes | None:
    with closing(backend.view()) as view:
        return view.get(key)


READS = {
    "get": Backend.get,
    "get_once": Backend.get_once,
    "get_many": lambda backend, key: backend.get_many([key])[0],
    "view": read_from_view,
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize(("size_bytes", "is_cold"), [(10, True), (500_000, False)])
def test_every_kind_of_point_read_is_timed_by_its_size(backend, monkeypatch, read, size_bytes, is_cold):
    """Each read takes 1 ms, which is slow only for a small value. Only RocksDB can then read in threads."""
    put_rows(backend, {b"Kkey": bytes(size_bytes)})
    monkeypatch.setattr(time, "perf_counter", itertools.count(100, 0.001).__next__)
    assert not backend.prefetches
    for _ in range(20):
        assert READS[read](backend, b"Kkey") == bytes(size_bytes)
    assert backend.cold_reads.is_cold == is_cold
    assert backend.prefetches == (is_cold and backend.engine_name == "rocksdb")


def test_a_store_on_sqlite_never_prefetches(tmp_path):
    with closing(Backend.open(tmp_path / "store", new_engine="sqlite")) as backend:
        backend.cold_reads.is_cold = True
        assert not backend.prefetches
