"""The compaction's cache of surviving versions, and its eviction order."""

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
