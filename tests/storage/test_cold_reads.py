"""The switch for prefetching, and the bound on fetched records."""

import pytest

from dualmode.storage.cold_reads import FETCHED_BYTES, ColdReads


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
