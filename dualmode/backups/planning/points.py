"""The ways to name a point in the past: a backup, a revision or a time. There is no I/O here."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from dualmode.backups.format.names import parse_name, parse_stem

_UNIT_SECONDS: Final = {
    name: seconds
    for names, seconds in (
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86_400),
        ("w week weeks", 7 * 86_400),
    )
    for name in names.split()
}
_AMOUNT: Final = r"([0-9]{1,9}(?:\.[0-9]+)?) ?([a-z]+) ?"
_RELATIVE: Final = re.compile(rf"-?((?:{_AMOUNT})+?)(?:ago)?")
_ABSOLUTE: Final = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2})[t ]([0-9]{2}:[0-9]{2}(?::[0-9]{2}(?:[.,][0-9]+)?)?)"
    r" ?(z|utc|gmt|[+-][0-9]{2}(?::?[0-9]{2})?)?(?:(?<=[0-9]{4}) [a-z]{3,5})?"
)
_FORMS: Final = 'the name of a backup, a revision, or a time such as "2027-01-05 09:30:00+01:00" or "15m ago"'


@dataclass(frozen=True, slots=True)
class AtBackup:
    """The state in one backup."""

    stem: str


@dataclass(frozen=True, slots=True)
class AtRevision:
    """The state after the write with this revision."""

    revision: int


@dataclass(frozen=True, slots=True)
class AtTime:
    """The last recorded state up to a Unix time."""

    time: float


Point = AtBackup | AtRevision | AtTime


def parse_point(text: str, now: float) -> Point:
    """Return the point that `text` names. A relative time counts back from the Unix time `now`. Raises ValueError."""
    text = " ".join(text.split())
    if name := parse_name(text) or parse_stem(text):
        return AtBackup(name.stem)
    if re.search("[0-9] ?M(?![A-Za-z])", text):
        raise ValueError('the time is ambiguous, because M can mean minutes or months; write "15m ago" or "30d ago"')
    text = text.lower()
    if re.fullmatch("[0-9]{1,19}", text) and int(text):
        return AtRevision(int(text))
    if match := _ABSOLUTE.fullmatch(text):
        date, time, zone = match.groups()
        if zone is None:  # The operator, this machine and the logs that were consulted may each have another one.
            raise ValueError("the time has no time zone; add Z for UTC, or an offset such as +01:00")
        return AtTime(datetime.fromisoformat(f"{date}T{time}{'Z' if zone.isalpha() else zone}").timestamp())
    if match := _RELATIVE.fullmatch(text):
        amounts = re.findall(_AMOUNT, match[1])
        if all(unit in _UNIT_SECONDS for _, unit in amounts):
            return AtTime(now - sum(float(count) * _UNIT_SECONDS[unit] for count, unit in amounts))
    raise ValueError(f"expected {_FORMS}")


def format_time(time: float) -> str:
    """Return a Unix time as RFC 3339 in UTC. It has any milliseconds, so that a mark's time selects that mark."""
    seconds, milliseconds = divmod(max(0, round(time * 1000)), 1000)
    fraction = f".{milliseconds:03}" if milliseconds else ""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}{fraction}Z"
