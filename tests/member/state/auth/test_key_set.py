"""Key sets compared with a model that enumerates all short keys of a small alphabet."""

from __future__ import annotations

from itertools import pairwise, product

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.member.state.auth.user_permissions import KeySet
from dualmode.storage.mvcc.interval import contains, interval

#: The letters of the keys, which have up to two. "" is not a key, but is a valid range end.
ALPHABET = (b"\x00", b"a", b"\xff")
KEYS = [b"".join(letters) for length in (1, 2) for letters in product(ALPHABET, repeat=length)]
#: Keys up to one letter longer than any range end in the tests, so that one lies between any two adjacent ends.
PROBES = [b"".join(letters) for length in (1, 2, 3, 4) for letters in product(ALPHABET, repeat=length)]


@pytest.mark.parametrize(
    ("intervals", "merged"),
    [
        ([], []),
        ([(b"b", b"c"), (b"a", b"b")], [(b"a", b"c")]),
        ([(b"a", b"b"), (b"a", b"c")], [(b"a", b"c")]),
        ([(b"a", b"d"), (b"b", b"c")], [(b"a", b"d")]),
        ([(b"a", b"c"), (b"b", b"d"), (b"e", b"f")], [(b"a", b"d"), (b"e", b"f")]),
        ([(b"c", None), (b"a", b"b")], [(b"a", b"b"), (b"c", None)]),
        ([(b"a", None), (b"b", b"c")], [(b"a", None)]),
        ([(b"a", b"c"), (b"b", None), (b"x", None)], [(b"a", None)]),
        ([(b"b", b"a"), (b"a", b"a")], []),
        ([(b"b", b"a"), (b"a", b"a"), (b"c", b"d")], [(b"c", b"d")]),
        ([(b"a", b"a\0"), (b"a\0", b"a\0\0")], [(b"a", b"a\0\0")]),
    ],
)
def test_intervals_are_merged(
    intervals: list[tuple[bytes, bytes | None]], merged: list[tuple[bytes, bytes | None]]
) -> None:
    """Overlapping and adjacent half-open intervals are joined, and empty ones dropped. An end of None is unbounded."""
    assert KeySet(intervals).intervals == merged


@pytest.mark.parametrize(
    ("key", "range_end", "is_covered"),
    [
        (b"a", b"", False),
        (b"b", b"", True),
        (b"c", b"", True),
        (b"d", b"", False),
        (b"b", b"d", True),
        (b"b", b"e", False),
        (b"c", b"d\0", False),
        (b"a", b"c", False),
        (b"b", b"\0", False),
        (b"x", b"\0", True),
        (b"x", b"y", True),
        (b"w", b"\0", False),
        (b"zzz", b"", True),
        (b"c", b"x", False),
        (b"\0", b"\0", False),
        # Empty ranges are decided by their start key.
        (b"c", b"a", True),
        (b"d", b"c", False),
        (b"a", b"a", False),
    ],
)
def test_coverage_by_two_ranges_and_an_open_ended_range(key: bytes, range_end: bytes, is_covered: bool) -> None:
    """A request is covered if all its keys are in [b, d) or from x on."""
    key_set = KeySet([(b"b", b"c"), (b"c", b"d"), (b"x", None)])
    assert key_set.covers(*interval(key, range_end)) is is_covered


pairs = st.tuples(st.sampled_from(KEYS), st.sampled_from([b"", *KEYS]))


@pytest.mark.slow
@given(st.lists(pairs, max_size=6), pairs)
@example([(b"a", b"\x00")], (b"a", b"\x00"))
@example([(b"\x00", b"a"), (b"a", b"\xff")], (b"\x00", b"\xff"))
def test_coverage_matches_a_per_key_check(granted: list[tuple[bytes, bytes]], requested: tuple[bytes, bytes]) -> None:
    """A range is covered if each of its keys is in a granted interval.

    PROBES is all short keys of the test alphabet.
    """
    granted_intervals = [interval(*pair) for pair in granted]
    low, high = interval(*requested)
    wanted = [key for key in PROBES if contains(low, high, key)]
    if not wanted:
        return  # the table above covers these
    expected = all(any(contains(*pair, key) for pair in granted_intervals) for key in wanted)
    if high is None and not any(granted_high is None for _, granted_high in granted_intervals):
        expected = False  # an open-ended range, which the probes cover only in part
    assert KeySet(granted_intervals).covers(low, high) is expected


@pytest.mark.slow
@given(st.lists(pairs, max_size=8))
def test_intervals_are_disjoint_and_sorted(granted: list[tuple[bytes, bytes]]) -> None:
    merged = KeySet(interval(*pair) for pair in granted).intervals
    for (low, high), (next_low, _) in pairwise(merged):
        assert high is not None
        assert low < high < next_low
