"""The watch index, checked against a list of intervals."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.member.watch.index import WatchIndex
from dualmode.member.watch.watcher import Watcher, WatchStream
from tests.member.watch.fakes import FakeStream
from tests.member.watch.intervals import INTERVALS, KEYS, check_tree


def make_watcher(low: bytes, high: bytes | None) -> Watcher:
    stream: Any = FakeStream()
    return Watcher(WatchStream(stream, stream), 0, low, high, 0, 1)


def watchers_for(index: WatchIndex, key: bytes) -> set[Watcher]:
    groups = index.matching(key)
    return {watcher for group in groups for watcher in group.watchers()}


@pytest.mark.parametrize(
    ("low", "high", "inside", "outside"),
    [
        (b"a", b"a\0", [b"a"], [b"", b"a\0", b"b", b"`\xff"]),
        (b"a", b"c", [b"a", b"a\0", b"b", b"b\xff\xff"], [b"", b"c", b"`\xff"]),
        (b"b", None, [b"b", b"c", b"\xff\xff"], [b"", b"a", b"a\xff"]),
        (b"\0", None, [b"\0", b"a", b"\xff"], [b""]),
    ],
)
def test_a_watcher_is_found_by_the_keys_of_its_interval(
    low: bytes, high: bytes | None, inside: list[bytes], outside: list[bytes]
) -> None:
    index = WatchIndex()
    watcher = make_watcher(low, high)
    index.add(watcher)
    for key in inside:
        assert watchers_for(index, key) == {watcher}
    for key in outside:
        assert not watchers_for(index, key)


def test_watchers_of_the_same_interval_share_one_index_entry() -> None:
    index = WatchIndex()
    watchers = [make_watcher(b"a", b"b") for _ in range(3)]
    for watcher in watchers:
        index.add(watcher)
    assert len(index.matching(b"a")) == 1
    assert index.size == 3


@pytest.mark.slow
@given(
    st.lists(st.tuples(INTERVALS, st.booleans()), max_size=40),
    st.lists(KEYS, min_size=1, max_size=20),
    st.randoms(use_true_random=False),
)
def test_lookups_match_a_linear_scan(
    changes: list[tuple[tuple[bytes, bytes | None], bool]], keys: list[bytes], random: Any
) -> None:
    index = WatchIndex()
    present: list[Watcher] = []
    for (low, high), removes in changes:
        if removes and present:
            removed = present.pop(random.randrange(len(present)))
            index.remove(removed)
            assert removed.index is None
        else:
            watcher = make_watcher(low, high)
            index.add(watcher)
            present.append(watcher)
        check_tree(index._tree.root)
    for key in keys:
        expected = {
            watcher for watcher in present if watcher.low <= key and (watcher.high is None or key < watcher.high)
        }
        assert watchers_for(index, key) == expected
    assert index.size == len(present)
    assert set(index.watchers()) == set(present)
    assert set(index.release()) == set(present)
    assert index.size == 0
    assert not any(watchers_for(index, key) for key in keys)
