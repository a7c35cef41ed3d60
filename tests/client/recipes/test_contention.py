"""A short sample of the contention campaign, and proof that its history check can fail."""

from __future__ import annotations

import pytest

import dualmode
from tests.client import contention
from tests.client.contention import History, Hold, check


@pytest.mark.slow
def test_processes_that_contend_under_injected_faults_keep_mutual_exclusion() -> None:
    """Four processes compete for locks while each fault is injected. `run` returns whether the history is valid."""
    faults = ("delete", "kill", "partition", "kill member")
    assert contention.run(processes=4, seconds=0, faults=faults, allowance_seconds=30)


def history_of(*changes: tuple[str, str | None], **holds: Hold) -> History:
    """Return a history in which one key changes each second. A value of None is a deletion."""
    events = [
        (
            dualmode.Event(
                value is None, dualmode.KeyValue(key.encode(), (value or "").encode(), 0, second, 0, 0), None
            ),
            second,
        )
        for second, (key, value) in enumerate(changes)
    ]
    return History(events, {f"lock/{name}": hold for name, hold in holds.items()})


@pytest.mark.parametrize(
    ("history", "violation"),
    [
        (history_of(("lock/a", ""), ("lock/a", None), ("writes/lock", "lock/a")), "without being a holder"),
        (history_of(("lock/a", ""), ("lock/b", ""), ("writes/lock", "lock/b")), "without being a holder"),
        (history_of(("lock/a", ""), ("lock/a", None), a=Hold(1, last_held_at=1.5, lost_at=2)), "after its deletion"),
        (history_of(("lock/a", ""), ("lock/a", None), a=Hold(1, lost_at=9)), "was reported after"),
        (history_of(("lock/a", ""), ("lock/a", None), a=Hold(1)), "was reported after"),
        (history_of(("lock/a", ""), ("lock/a", None), a=Hold(1, released_at=2)), "freed by another"),
        (history_of(("lock/a", ""), a=Hold(1, released_at=0, kept_at=1)), "stayed held"),
        (history_of(("lock/a", ""), ("end", ""), a=Hold(1, released_at=-30)), "stayed held"),
    ],
)
def test_the_lock_history_checker_detects_each_kind_of_violation(history: History, violation: str) -> None:
    """A history lists one `(key, value)` change per second, where None deletes. `writes/lock` names its writer.

    A `Hold` records when a process last believed that it held the lock, and when it noticed the loss.
    """
    (found,) = check(history, allowance_seconds=0.5)[0]
    assert violation in found
