"""The cache of newest versions stays within its budget and never returns a stale value."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.storage.mvcc.head_cache import ENTRY_OVERHEAD_BYTES, HeadCache

ROWS = st.sampled_from([b"a", b"b", b"c", b"d"])
STEPS = st.lists(st.tuples(st.sampled_from(["remember", "forget", "get"]), ROWS, st.integers(0, 900)), max_size=60)


@pytest.mark.slow
@given(STEPS)
def test_get_returns_the_latest_value_or_none(steps: list[tuple[str, bytes, int]]) -> None:
    cache = HeadCache(2 * (ENTRY_OVERHEAD_BYTES + 400))
    latest: dict[bytes, bytes | None] = {}
    for number, (step, row, size) in enumerate(steps):
        if step == "remember":
            latest[row] = b"%d " % number + bytes(size)
            cache.remember(row, latest[row] or b"")
        elif step == "forget":
            latest[row] = None
            cache.forget(row)
        else:
            assert cache.get(row) in (None, latest.get(row))


def test_unused_entries_are_evicted_and_used_ones_kept() -> None:
    """The byte budget holds about 20 entries, in two generations (`_recent` and `_old`)."""
    cache = HeadCache(20 * (ENTRY_OVERHEAD_BYTES + 100))
    cache.remember(b"hot", b"1")
    for number in range(1000):
        cache.remember(b"%d" % number, bytes(80))
        assert cache.get(b"hot") == b"1"
    assert cache.get(b"1") is None
    assert len(cache._recent) + len(cache._old) <= 30


def test_a_repeatedly_written_entry_is_charged_once() -> None:
    """The 20 keys fit into half of the byte budget. Counting each rewrite would move them to the `_old` generation."""
    cache = HeadCache(40 * (ENTRY_OVERHEAD_BYTES + 100))
    for number in range(1000):
        cache.remember(b"%02d" % (number % 20), bytes(80 + number % 7))
    assert all(cache.get(b"%02d" % number) for number in range(20))
    assert not cache._old


def test_an_oversized_value_is_not_cached_and_evicts_its_predecessor() -> None:
    cache = HeadCache(1000)
    cache.remember(b"a", b"old")
    cache.remember(b"a", bytes(5000))
    assert cache.get(b"a") is None
