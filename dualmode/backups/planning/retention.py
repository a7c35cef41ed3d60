"""The retention policy: keep a few recent backups, and the newest of each of the last N hours, days and weeks."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

_HOUR_SECONDS: Final = 3600
_DAY_SECONDS: Final = 24 * _HOUR_SECONDS
_MAX_RECENT_BACKUPS: Final = 10
_PART: Final = re.compile(r"([0-9]+)([hdw])")


@dataclass(frozen=True, slots=True)
class KeepRule:
    """The number of hourly, daily and weekly backups to keep. If all are 0, every backup is kept."""

    hours: int = 0
    days: int = 0
    weeks: int = 0
    #: Whether to keep further backups from the shortest of those periods, such as one from just before an upgrade.
    keeps_recent: bool = True

    @property
    def keeps_all(self) -> bool:
        return not (self.hours or self.days or self.weeks)

    def kept(self, times: Iterable[float]) -> set[float]:
        """Return the Unix times among `times` to keep.

        Periods without a backup do not count, so after an outage nothing is deleted until newer backups replace it.
        """
        newest_first = sorted(set(times), reverse=True)
        if self.keeps_all:
            return set(newest_first)
        kept = set(newest_first[:1])
        periods = ((_HOUR_SECONDS, self.hours), (_DAY_SECONDS, self.days), (7 * _DAY_SECONDS, self.weeks))
        for span_seconds, count in periods:
            spans: dict[int, float] = {}
            for time in newest_first:
                spans.setdefault(int(time // span_seconds), time)
            kept.update(list(spans.values())[:count])
        shortest_seconds = min(span_seconds * count for span_seconds, count in periods if count)
        recent = [time for time in newest_first if time not in kept and newest_first[0] - time < shortest_seconds]
        return kept.union(recent[:_MAX_RECENT_BACKUPS]) if self.keeps_recent else kept


def parse_rule(text: str) -> KeepRule:
    """Parse a rule such as `24h,7d,4w`. Raises ValueError."""
    counts = {"h": 0, "d": 0, "w": 0}
    for part in filter(None, (part.strip() for part in text.split(","))):
        match = _PART.fullmatch(part)
        if match is None:
            raise ValueError(f"{part!r} is not a number of hours, days or weeks; expected a list such as 24h,7d,4w")
        counts[match[2]] = int(match[1])
    return KeepRule(counts["h"], counts["d"], counts["w"])
