"""Counts from key blocks are exact, and need no scan once the blocks are known."""

from __future__ import annotations

from bisect import bisect_left, insort
from random import Random

import pytest

from dualmode.member.state.kv.counts import KeyBlocks
from dualmode.storage.mvcc.interval import FROM_KEY

BLOCK_KEYS = 8


class FakeKeyScanner:
    """A `KeyScanner` that has only keys and counts its scans."""

    def __init__(self) -> None:
        self.all: list[bytes] = []
        self.scans = self.listed_keys = 0

    def between(self, low: bytes, high: bytes) -> list[bytes]:
        end = len(self.all) if high == FROM_KEY else bisect_left(self.all, high)
        return self.all[bisect_left(self.all, low) : end]

    def count_page(self, key: bytes, range_end: bytes, limit: int) -> tuple[int, bytes | None]:
        self.scans += 1
        found = self.between(key, range_end)[:limit]
        return len(found), found[-1] + b"\0" if len(found) == limit else None

    def keys(self, key: bytes, range_end: bytes) -> list[bytes]:
        self.listed_keys += len(found := self.between(key, range_end))
        return found


def key_of(number: int) -> bytes:
    return b"k%03d" % number


@pytest.mark.parametrize("max_blocks", [1000, 20])
@pytest.mark.parametrize("seed", range(30))
def test_counts_match_the_store_under_random_creations_and_deletions(seed: int, max_blocks: int) -> None:
    """`KeyBlocks` caches the key counts of adjacent key ranges.

    `add` reports a creation (1) or a deletion (-1) to it.
    """
    rng, store = Random(seed), FakeKeyScanner()
    blocks = KeyBlocks(store, BLOCK_KEYS, max_blocks)
    for _ in range(600):
        key = key_of(rng.randrange(300))
        if rng.random() < 0.7:
            exists = key in store.all
            if exists and rng.random() < rng.choice((0.2, 0.9)):
                store.all.remove(key)
                blocks.add(key, -1)
            elif not exists:
                insort(store.all, key)
                blocks.add(key, 1)
            continue
        high = rng.choice((None, key_of(rng.randrange(300)), b"z"))
        total, position = 0, key
        while position is not None:
            # Scans at most 1 to 3 blocks, and returns where to resume.
            number, position = blocks.count(position, high, rng.randrange(1, 4))
            total += number
        assert total == len(store.between(key, FROM_KEY if high is None else high)) * (high is None or high > key)


@pytest.mark.parametrize("high", [None, b"z", key_of(299), key_of(95)])
def test_a_repeated_count_needs_no_scan(high: bytes | None) -> None:
    """The first count caches the sizes of blocks of adjacent keys. They suffice even if `high` is inside a block."""
    store = FakeKeyScanner()
    store.all = [key_of(number) for number in range(100)]
    blocks = KeyBlocks(store, BLOCK_KEYS)
    blocks.count(b"a", high, 1000)  # low, high, maximum blocks to scan
    store.scans = 0
    for number in range(0, 90, 7):
        blocks.count(key_of(number), high, 1000)
    assert store.scans == 0


@pytest.mark.parametrize(("most_kept", "passes"), [(1000, 1), (20, 2)])
def test_the_keys_of_a_block_are_listed_again_only_if_too_many_were_kept(most_kept: int, passes: int) -> None:
    store = FakeKeyScanner()
    store.all = [key_of(number) for number in range(100)]
    blocks = KeyBlocks(store, BLOCK_KEYS, most_kept)
    blocks.count(b"a", None, 1000)
    for key in store.all * 2:
        blocks.count(key, None, 0)
    assert store.listed_keys == passes * len(store.all)


def test_a_block_that_has_grown_is_split_instead_of_being_listed_whole() -> None:
    store = FakeKeyScanner()
    blocks = KeyBlocks(store, BLOCK_KEYS)
    blocks.count(b"\0", None, 1000)
    for number in range(300):
        store.all.append(key_of(number))
        blocks.add(key_of(number), 1)
    assert blocks.count(key_of(100), key_of(200), 1000) == (100, None)
    assert store.listed_keys <= 4 * BLOCK_KEYS
