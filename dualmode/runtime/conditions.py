"""Lasting conditions, which any component of a member can report for its diagnosis.

A log line scrolls away. A component that logs a warning which can last or repeat therefore also reports it here:

    conditions.hold(Problem.STORE_UNREADABLE, f"the scrub failed: {error}", "Check the disk.")  # until `release`
    conditions.recur(Problem.CONNECTION_LIMIT, "a connection was refused", "Raise the limit.")  # until it stops

It then appears as a finding in `ctl diagnose`, the log, the status page and systemd's status. Every user of the
cluster may read the texts.

Like a log line, a report needs no argument for its destination. It goes to the `Conditions` of the member in whose task
or thread it is made, so members that share a process stay apart. Elsewhere, as in a proxy, it is discarded.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from dualmode.runtime import log_text
from dualmode.runtime.frozen import frozen
from dualmode.runtime.problems import Problem as Problem

#: A recurring condition has ended once it has not occurred for this long.
QUIET_SECONDS: Final = 30.0
#: Clients back off, so a condition may also pause for as long as it has lasted, up to this. gRPC waits up to 144 s.
_BACKOFF_SECONDS: Final = 150.0


@frozen
class Condition:
    """One current problem of one member. `problem` is a `Problem`, unless a later release has reported it."""

    problem: str
    evidence: str
    remedy: str
    #: Whether it is only a note, whatever the severity of its problem.
    is_harmless: bool = False


@frozen
class _Entry:
    condition: Condition
    began_at: float
    reports: int
    is_shown: bool
    ends_at: float


class Conditions:
    """The conditions of one member, without I/O. `now` returns the time in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._entries: dict[tuple[Problem, str], _Entry] = {}

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Receive the reports of the block, and of the tasks and threads that it starts."""
        token = _destination.set(self)
        try:
            yield
        finally:
            _destination.reset(token)

    def current(self) -> tuple[Condition, ...]:
        """Return the conditions that have lasted long enough, and have not ended."""
        now, entries = self._now(), list(self._entries.values())
        return tuple(one.condition for one in entries if one.is_shown and now < one.ends_at)

    def remove(self, key: tuple[Problem, str]) -> None:
        """End the condition with this problem and subject, if there is one."""
        self._entries.pop(key, None)

    def put(
        self,
        key: tuple[Problem, str],
        evidence: str,
        remedy: str,
        after_seconds: float,
        seconds: float,
        times: int = 1,
        *,
        is_harmless: bool = False,
    ) -> None:
        """Record a condition for at least `seconds`. It is shown once `times` or more reports span `after_seconds`."""
        now, earlier = self._now(), self._entries.get(key)
        began_at, reports = (earlier.began_at, earlier.reports + 1) if earlier and now < earlier.ends_at else (now, 1)
        is_shown = reports >= times and now >= began_at + after_seconds
        seconds = max(seconds, min(now - began_at, _BACKOFF_SECONDS))
        condition = Condition(key[0], log_text.escaped(str(log_text.bounded(evidence))), remedy, is_harmless)
        self._entries[key] = _Entry(condition, began_at, reports, is_shown, now + seconds)


_destination: Final[ContextVar[Conditions | None]] = ContextVar("conditions", default=None)


def hold(problem: Problem, evidence: str, remedy: str, subject: str = "", *, is_harmless: bool = False) -> None:
    """Report a condition that lasts until `release` is called, or the member restarts.

    `subject` distinguishes several conditions of one problem. It must not come from a client, since each is kept.
    """
    if destination := _destination.get():
        destination.put((problem, subject), evidence, remedy, 0.0, math.inf, is_harmless=is_harmless)


def release(problem: Problem, subject: str = "") -> None:
    """End a condition, if it has been reported."""
    if destination := _destination.get():
        destination.remove((problem, subject))


def recur(
    problem: Problem, evidence: str, remedy: str, subject: str = "", after_seconds: float = 0.0, times: int = 1
) -> None:
    """Report one occurrence of a condition that ends after `QUIET_SECONDS` without any, or later if it is old.

    It is shown once it has kept occurring for `after_seconds`, and at least `times` times. With 10 s, failures at the
    seconds 0 and 4 are never shown. With a third one at 12, the condition is shown from 12 until 42.
    """
    if destination := _destination.get():
        destination.put((problem, subject), evidence, remedy, after_seconds, QUIET_SECONDS, times)


def current() -> tuple[Condition, ...]:
    """Return the conditions of the calling task's member."""
    destination = _destination.get()
    return destination.current() if destination else ()
