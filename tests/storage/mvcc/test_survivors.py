"""The compaction's cache of surviving versions, and its eviction order."""

from random import Random

import pytest

from dualmode.storage.mvcc.survivors import ENTRY_OVERHEAD_BYTES, UNKNOWN, Survivor, Survivors

VERSION = Survivor(b"R1", 10)


def test_a_key_cached_as_having_no_surviving_version_differs_from_an_uncached_key() -> None:
    """A compaction caches which version of each key it keeps. None means that it keeps none."""
    survivors = Survivors(100_000)
    survivors.remember({b"a": VERSION, b"b": None})
    assert survivors.get(b"a") == VERSION
    assert survivors.get(b"b") is None
    assert survivors.get(b"c") is UNKNOWN
    survivors.clear()
    assert survivors.get(b"a") is UNKNOWN
    assert survivors.get(b"b") is UNKNOWN


def test_old_entries_are_evicted_and_newer_ones_take_precedence() -> None:
    """The cache maps each key to the version that a compaction keeps, or None. It evicts a generation at a time."""
    survivors = Survivors(2 * 2 * (ENTRY_OVERHEAD_BYTES + 1))  # two generations of two
    survivors.remember({b"a": VERSION, b"b": VERSION})
    survivors.remember({b"c": VERSION, b"a": None})
    assert survivors.get(b"a") is None
    assert survivors.get(b"b") == VERSION
    survivors.remember({b"d": VERSION})
    assert survivors.get(b"b") is UNKNOWN
    assert survivors.get(b"a") is None


@pytest.mark.parametrize("capacity", [2, 6, 100])
def test_a_key_has_its_latest_version_or_is_unknown(capacity: int) -> None:
    rng, survivors, latest = Random(0), Survivors(capacity * (ENTRY_OVERHEAD_BYTES + 1)), {}
    keys = [b"%d" % number for number in range(10)]
    for number in range(1000):
        if rng.random() < 0.05:
            survivors.clear()
            latest.clear()
        walked = {key: rng.choice((None, Survivor(key, number))) for key in rng.sample(keys, rng.randint(1, 4))}
        survivors.remember(walked)
        latest |= walked
        cached = {key: version for key in keys if (version := survivors.get(key)) is not UNKNOWN}
        assert cached.items() <= latest.items()
        assert min(len(latest), capacity // 2) <= len(cached) <= capacity
