"""Remote selection: the SRV rules, and random histories compared with a model."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.proxy.endpoints.srv import Remote
from dualmode.proxy.tcp.remotes import Remotes
from dualmode.urls import Url

DELAY_SECONDS = 60.0


def remote(name: str, priority: int = 0, weight: int = 0) -> Remote:
    return Remote(Url("http", name, 2379), priority, weight)


def no_random_draw(_: int) -> int:
    raise AssertionError("remotes without weights need no random number")


def picked_names(remotes: Remotes, picks: int) -> str:
    found = [remotes.pick(no_random_draw) for _ in range(picks)]
    return "".join(candidate.url.host if candidate is not None else "-" for candidate in found)


A, B, C = remote("a"), remote("b"), remote("c")


def test_remotes_without_weights_are_picked_round_robin() -> None:
    assert picked_names(Remotes([A, B, C], DELAY_SECONDS), 7) == "abcabca"


def test_an_inactive_remote_is_skipped_until_it_is_reachable() -> None:
    """`failed(remote, time)` deactivates a remote and `reached` reactivates it. Both return whether that changed it."""
    remotes = Remotes([A, B, C], DELAY_SECONDS)
    assert remotes.failed(B, 10.0)
    assert not remotes.failed(B, 11.0), "the remote was already inactive"
    assert set(picked_names(remotes, 6)) == {"a", "c"}
    assert remotes.active == [A, C]
    assert remotes.reached(B)
    assert not remotes.reached(B)
    assert Counter(picked_names(remotes, 6)) == {"a": 2, "b": 2, "c": 2}


def test_nothing_is_picked_only_when_every_remote_was_tried() -> None:
    """The second argument of `pick` lists the remotes that this connection has already tried."""
    remotes = Remotes([A, B], DELAY_SECONDS)
    assert remotes.pick(no_random_draw, [A, B]) is None
    remotes.failed(A, 0.0)
    assert remotes.pick(no_random_draw, [B]) == A
    remotes.failed(B, 0.0)
    assert remotes.pick(no_random_draw) in (A, B)
    assert Remotes([], DELAY_SECONDS).pick(no_random_draw) is None


def test_a_failed_remote_is_due_for_a_probe_after_the_retry_delay() -> None:
    """The retry delay is 60 s, and the numbers are times in seconds."""
    remotes = Remotes([A, B], DELAY_SECONDS)
    assert remotes.next_probe_at is None
    remotes.failed(A, 100.0)
    remotes.failed(B, 130.0)
    assert remotes.next_probe_at == 160.0
    assert remotes.due(159.9) == []
    assert remotes.due(160.0) == [A]
    remotes.failed(A, 160.0)
    assert remotes.next_probe_at == 190.0
    assert remotes.due(1000.0) == [A, B]


def test_a_duplicate_address_is_one_remote() -> None:
    assert len(Remotes([A, Remote(Url("https", "a", 2379)), B], DELAY_SECONDS)) == 2


@pytest.mark.parametrize(
    ("drawn", "picked"),
    [((0,), "b"), ((2,), "b"), ((3,), "c"), ((9,), "c")],
)
def test_each_weight_covers_its_part_of_the_random_range(drawn: tuple[int, ...], picked: str) -> None:
    """Remotes b and c have the best priority and the weights 3 and 7, so draws 0 to 2 pick b and 3 to 9 pick c."""
    upper_bounds: list[int] = []

    def draw(below: int) -> int:
        upper_bounds.append(below)
        return drawn[len(upper_bounds) - 1]

    remotes = Remotes([remote("b", 1, 3), remote("c", 1, 7), remote("z", 2, 100)], DELAY_SECONDS)
    found = remotes.pick(draw)
    assert found is not None
    assert (found.url.host, upper_bounds) == (picked, [10])


def test_a_remote_is_picked_only_when_all_with_a_lower_priority_number_have_failed() -> None:
    first, second, last = remote("a", 1), remote("b", 1), remote("c", 5)
    remotes = Remotes([last, first, second], DELAY_SECONDS)
    assert picked_names(remotes, 4) == "abab"
    remotes.failed(first, 0.0)
    assert picked_names(remotes, 2) == "bb"
    remotes.failed(second, 0.0)
    assert picked_names(remotes, 2) == "cc"
    remotes.reached(first)
    assert picked_names(remotes, 2) == "aa"


@pytest.mark.slow
def test_picks_are_proportional_to_weights() -> None:
    """The weights of a, b and c are 1, 3 and 0. The seed is fixed, and the bounds are wide enough for other seeds."""
    draw = random.Random(7).randrange
    remotes = Remotes([remote("a", 0, 1), remote("b", 0, 3), remote("c", 0, 0)], DELAY_SECONDS)
    counts = Counter(
        candidate.url.host for candidate in (remotes.pick(draw) for _ in range(20_000)) if candidate is not None
    )
    assert 2.7 < counts["b"] / counts["a"] < 3.3
    # A remote with weight 0 gets about 1% of the picks.
    assert 100 < counts["c"] < 320


REMOTES = st.lists(
    st.builds(remote, st.sampled_from("abcdef"), st.integers(0, 2), st.one_of(st.just(0), st.integers(1, 65_535))),
    max_size=6,
)
STEPS = st.lists(
    st.tuples(st.sampled_from(["pick", "failed", "reached", "due"]), st.integers(0, 5), st.integers(0, 90))
)


@pytest.mark.slow
@given(REMOTES, STEPS, st.integers())
def test_picks_and_probe_times_match_a_model_for_any_sequence_of_failures_and_recoveries(
    given_remotes: list[Remote], steps: list[tuple[str, int, int]], seed: int
) -> None:
    draw = random.Random(seed).randrange
    remotes = Remotes(given_remotes, DELAY_SECONDS)
    all_remotes = remotes.active
    down: dict[Remote, float] = {}
    now = 0.0
    for step, index, elapsed_seconds in steps:
        now += elapsed_seconds
        chosen = all_remotes[index % len(all_remotes)] if all_remotes else None
        if step == "pick":
            tried = [chosen] if chosen is not None and elapsed_seconds % 2 else []
            eligible = [candidate for candidate in all_remotes if candidate not in down and candidate not in tried]
            eligible = eligible or [candidate for candidate in down if candidate not in tried]
            found = remotes.pick(draw, tried)
            assert (found is None) == (not eligible)
            if found is not None:
                assert found in eligible
                assert found.priority == min(candidate.priority for candidate in eligible)
        elif step == "due":
            assert set(remotes.due(now)) == {
                candidate for candidate, failed_at in down.items() if failed_at + DELAY_SECONDS <= now
            }
        elif chosen is not None and step == "failed":
            assert remotes.failed(chosen, now) == (chosen not in down)
            down[chosen] = now
        elif chosen is not None:
            assert remotes.reached(chosen) == (down.pop(chosen, None) is not None)
        assert set(remotes.active) == set(all_remotes) - set(down)
        assert remotes.next_probe_at == min((failed_at + DELAY_SECONDS for failed_at in down.values()), default=None)
