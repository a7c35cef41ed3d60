"""Group segments into chains, and those into runs. There is no I/O here."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import groupby

from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.format.names import Record
from dualmode.backups.format.segments import Segment, parse_segment


@dataclass(frozen=True, slots=True, eq=False)
class Chain:
    """The listed segments of one chain, in order."""

    segments: list[Segment]
    #: Its backup, or None if that is missing.
    base: RecordedBackup | None
    #: The record of its backup, which can be present without the backup.
    record: Record | None

    @property
    def stem(self) -> str:
        """The stem of its backup."""
        return self.segments[0].stem

    @property
    def start(self) -> int:
        """The revision after which its changes begin."""
        return self.base.record.revision if self.base else self.segments[0].after

    @property
    def last(self) -> int:
        """The last revision that it is known to have recorded, even if that is beyond a gap."""
        return self.segments[-1].last

    @property
    def since(self) -> float:
        """The Unix time at which it began, or 0 if its backup is missing.

        That is its backup's date, unless `Histories.timestamp` has moved that past the date from a faster clock.
        """
        taken_at = self.base.backup.taken_at if self.base else 0.0
        return min(taken_at, next((segment.until for segment in self.segments if segment.until), taken_at))

    @property
    def until(self) -> float:
        """The Unix time up to which it has recorded every write, or 0 if it never caught up."""
        return self.segments[-1].until

    @property
    def written_at(self) -> float:
        """The Unix time of its last segment that has writes, or 0."""
        return next((segment.until for segment in reversed(self.segments) if segment.last > segment.after), 0.0)

    @property
    def reach(self) -> int:
        """The last revision before any missing segment."""
        run = self.runs()[0]
        return run.last if run.is_first else self.start

    def runs(self, unusable: Collection[str] = ()) -> list[Run]:
        """Split it wherever a revision is missing, or is in a file whose name is in `unusable`."""
        groups: list[list[Segment]] = []
        for segment in self.segments:
            if unusable and segment.path in unusable:
                continue
            if not groups or segment.after != groups[-1][-1].last:
                groups.append([])
            groups[-1].append(segment)
        return [Run(self, group[0].after, group[-1].last, group) for group in groups]

    def is_in(self, history_name: str) -> bool:
        """Return whether its backup is in the history of that name."""
        return self.base is not None and self.base.record.history == history_name


@dataclass(frozen=True, slots=True)
class Run:
    """Segments of one chain that have every revision after `after` up to `last`."""

    chain: Chain
    after: int
    last: int
    segments: list[Segment] = field(compare=False)

    @property
    def is_first(self) -> bool:
        """Whether it begins where its chain does."""
        return self.after == self.chain.start

    @property
    def until(self) -> float:
        """The Unix time of its last mark, or 0."""
        return self.segments[-1].until


def group_chains(names: Iterable[str], entries: Iterable[RecordedBackup], records: Iterable[Record]) -> list[Chain]:
    """Return the chains among the file names of the subfolder, those with the latest backup first."""
    bases = {entry.backup.stem: entry for entry in entries}
    recorded = {record.stem: record for record in records} | {stem: base.record for stem, base in bases.items()}
    groups = groupby(sorted(filter(None, map(parse_segment, names))), lambda segment: (segment.stem, segment.chain_id))
    return [Chain(list(segments), bases.get(stem), recorded.get(stem)) for (stem, _), segments in groups][::-1]
