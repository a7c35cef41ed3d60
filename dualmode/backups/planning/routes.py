"""The ways from a backup to later states, of which a `Plan` consists. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.format.segments import Segment
from dualmode.backups.planning.chains import Chain, Run
from dualmode.backups.planning.points import format_time


class PastState(NamedTuple):
    """A state that can be restored. `str()` describes it."""

    entry: RecordedBackup
    revision: int
    #: The Unix time at which the cluster had this state, if that is known.
    time: float | None
    #: The runs that lead from the backup to `revision`, if that is later. Each takes over where the previous one ends.
    runs: tuple[Run, ...] = ()
    #: Whether it was recorded only after `time`, which can therefore select an earlier state.
    is_later: bool = False

    @classmethod
    def of(cls, entry: RecordedBackup) -> PastState:
        """Return the last state in a backup."""
        return cls(entry, entry.record.revision, entry.backup.taken_at or None)

    @property
    def chain(self) -> Chain | None:
        """The chain that has its last write, or None if the backup has it."""
        return self.runs[-1].chain if self.runs else None

    @property
    def exact_point(self) -> str:
        """The value of --to that selects this state, whichever backups are added to its location."""
        backup, record = self.entry
        return backup.name if self.revision == record.revision else f"{backup.name}@{self.revision}"

    def segments(self) -> Iterator[tuple[Segment, int]]:
        """Yield the segments that it needs, oldest first, each with the revision after which its rows count."""
        reached = self.entry.record.revision
        for run in self.runs:
            for segment in run.segments:
                if reached < min(segment.last, self.revision):
                    yield segment, reached
                    reached = segment.last

    def __str__(self) -> str:
        when = "" if self.time is None else f"{', recorded after' if self.is_later else ' of'} {format_time(self.time)}"
        changes = " and its changes" if self.runs else ""
        return f"revision {self.revision}{when}, from {self.entry.backup.name}{changes}"


class Route(NamedTuple):
    """A backup and the runs after it, which have every revision from `first` to `last`."""

    entry: RecordedBackup
    runs: tuple[Run, ...] = ()

    @property
    def first(self) -> int:
        return self.entry.record.revision

    @property
    def last(self) -> int:
        return self.runs[-1].last if self.runs else self.first

    @property
    def since(self) -> float:
        """The Unix time of its first state."""
        if self.runs and self.runs[0].chain.base == self.entry:
            return self.runs[0].chain.since
        return self.entry.backup.taken_at

    @property
    def until(self) -> float:
        """The Unix time up to which it has every write, or 0 if its job never caught up."""
        return self.runs[-1].until if self.runs else self.entry.backup.taken_at

    @property
    def join(self) -> Join | None:
        """The step to its last run, unless that run directly follows its own backup."""
        if not self.runs or (self.runs[-1].is_first and self.runs[-1].chain.base == self.entry):
            return None
        return Join(Route(self.entry, self.runs[:-1]), self.runs[-1])

    def state_at(self, revision: int) -> PastState:
        """Return the state at one of its revisions."""
        if revision == self.first:
            return PastState.of(self.entry)
        count = 1 + sum(run.last < revision for run in self.runs)
        return PastState(self.entry, revision, None, self.runs[:count])


class Join(NamedTuple):
    """The claim that `run` continues the route `source`, which ends within it."""

    source: Route
    run: Run
