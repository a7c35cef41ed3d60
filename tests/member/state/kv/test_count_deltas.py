"""Key count deltas equal the difference of two counts, regardless of block boundaries."""

import random

import pytest

from dualmode.member.state.kv.counts import LONG_BLOCK_PARTS, SHORT_BLOCK_DELTAS, KeyCountDeltas


@pytest.mark.parametrize("seed", range(6))
def test_the_delta_since_a_revision_equals_the_current_key_count_minus_the_count_then(seed: int) -> None:
    """`KeyCountDeltas` logs recent key creations (+1) and deletions (-1), and can serve revisions from `start` on."""
    rng = random.Random(seed)
    deltas = KeyCountDeltas(1, rng.choice((1, 10, 100)))  # first revision, number of deltas to retain
    keys: set[bytes] = set()
    history = {1: set(keys)}
    for revision in range(2, 120):
        for number in rng.sample(range(30), rng.randrange(4)):
            key = b"%02d" % number
            deltas.add(revision, key, -1 if key in keys else 1)
            keys ^= {key}
        history[revision] = set(keys)
        if rng.random() < 0.05:
            deltas.forget_compacted(rng.randrange(1, revision + 1))
        low, high = b"%02d" % rng.randrange(30), rng.choice((None, b"%02d" % rng.randrange(30)))
        for past in range(deltas.start, revision):
            totals = [
                len([key for key in snapshot if low <= key and (high is None or key < high)])
                for snapshot in (history[past], keys)
            ]
            assert deltas.since(past, low, high) == totals[1] - totals[0]
    assert deltas.start > 1


@pytest.mark.slow
def test_about_the_configured_number_of_deltas_is_retained() -> None:
    """A delta records one key creation or deletion.

    Old ones are dropped in blocks, so 10,000 is met to within a block.
    """
    deltas = KeyCountDeltas(1, 10_000)
    for revision in range(2, 30_000):
        deltas.add(revision, b"%d" % revision, 1)  # revision, key, +1 for a creation
    for past in range(deltas.start, 30_000, 97):
        assert deltas.since(past, b"", None) == 29_999 - past  # keys gained in [low, high) since `past`
        assert deltas.since(past, b"25", b"26") == sum(
            b"25" <= b"%d" % changed_at < b"26" for changed_at in range(past + 1, 30_000)
        )
    long_deltas = SHORT_BLOCK_DELTAS * LONG_BLOCK_PARTS
    assert 10_000 - long_deltas <= 29_999 - deltas.start <= 10_000 + long_deltas
    assert deltas.since(deltas.start, b"", None) == 29_999 - deltas.start


def test_fewer_long_keys_are_kept() -> None:
    deltas = KeyCountDeltas(0, 10_000)
    for revision in range(1, 5001):
        deltas.add(revision, b"%01000d" % revision, 1)
    assert 500 < deltas.since(deltas.start, b"\0", None) == 5000 - deltas.start < 1200


def test_a_revision_in_any_part_of_a_long_block_is_exact() -> None:
    deltas, last = KeyCountDeltas(0, 10**6), (2 * LONG_BLOCK_PARTS + 2) * SHORT_BLOCK_DELTAS
    for revision in range(1, last + 1):
        deltas.add(revision, b"%d" % revision, 1)
    for start in range(0, last, SHORT_BLOCK_DELTAS):
        for revision in (start, start + 1, start + 2, start + SHORT_BLOCK_DELTAS - 1):
            assert deltas.since(revision, b"", None) == last - revision
