"""Group segments into chains. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby

from dualmode.backups.format.segments import Segment, parse_segment
from dualmode.backups.planning.histories import Histories, RecordedBackup


@dataclass(frozen=True, slots=True, eq=False)
class Chain:
    """The listed segments of one chain, in order."""

    segments: list[Segment]
    #: Its backup, or None if that is missing.
    base: RecordedBackup | None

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
    def unbroken(self) -> list[Segment]:
        """The segments before the first missing revision."""
        reached = self.start
        for count, segment in enumerate(self.segments):
            if segment.after != reached:
                return self.segments[:count]
            reached = segment.last
        return self.segments

    @property
    def reach(self) -> int:
        """The last revision before any gap."""
        return max((segment.last for segment in self.unbroken), default=self.start)

    def is_in(self, history_name: str) -> bool:
        """Return whether its backup is in the history of that name."""
        return self.base is not None and self.base.record.history == history_name


def group_chains(histories: Histories, names: Iterable[str]) -> list[Chain]:
    """Return the chains among the file names of the subfolder, those with the latest backup first."""
    entries = {entry.backup.stem: entry for entry in histories.entries}
    groups = groupby(sorted(filter(None, map(parse_segment, names))), lambda segment: (segment.stem, segment.chain_id))
    return [Chain(list(segments), entries.get(stem)) for (stem, _), segments in groups][::-1]
