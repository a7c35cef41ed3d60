"""Key count deltas equal the difference of two counts, regardless of block boundaries."""

import random

import pytest

from dualmode.member.state.kv.counts import LONG_BLOCK_PARTS, SHORT_BLOCK_DELTAS, KeyCountDeltas


@pytest.mark.parametrize("seed", range(6))
def test_a_delta_equals_the_difference_of_two_counts(seed: int) -> None:
    dice = random.Random(seed)
    deltas = KeyCountDeltas(1, dice.choice((1, 10, 100)))
    keys: set[bytes] = set()
    then = {1: set(keys)}
    for revision in range(2, 120):
        for number in dice.sample(range(30), dice.randrange(4)):
            key = b"%02d" % number
            deltas.add(revision, key, -1 if key in keys else 1)
            keys ^= {key}
        then[revision] = set(keys)
        if dice.random() < 0.05:
            deltas.forget_compacted(dice.randrange(1, revision + 1))
        low, high = b"%02d" % dice.randrange(30), dice.choice((None, b"%02d" % dice.randrange(30)))
        for past in range(deltas.start, revision):
            between = [
                len([key for key in at if low <= key and (high is None or key < high)]) for at in (then[past], keys)
            ]
            assert deltas.since(past, low, high) == between[1] - between[0]
    assert deltas.start > 1


def test_enough_history_is_retained() -> None:
    """A delta is available for a revision inside any block, long or short."""
    deltas = KeyCountDeltas(1, 10_000)
    for revision in range(2, 30_000):
        deltas.add(revision, b"%d" % revision, 1)
    for past in range(deltas.start, 30_000, 97):
        assert deltas.since(past, b"", None) == 29_999 - past
        assert deltas.since(past, b"25", b"26") == sum(
            b"25" <= b"%d" % changed_at < b"26" for changed_at in range(past + 1, 30_000)
        )
    long_deltas = SHORT_BLOCK_DELTAS * LONG_BLOCK_PARTS
    assert 10_000 - long_deltas <= 29_999 - deltas.start <= 10_000 + long_deltas
    assert deltas.since(deltas.start, b"", None) == 29_999 - deltas.start
