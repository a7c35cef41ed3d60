"""Parsing and formatting of Go durations such as "1h15m", "1.5s" and "100ms".

Durations are integer nanoseconds, as in etcd's YAML file, so that no rounding occurs.
"""

from __future__ import annotations

import re
from typing import Final

SECOND: Final = 1_000_000_000
_UNITS: Final = {
    "ns": 1,
    "us": 1_000,
    "\u00b5s": 1_000,  # micro sign
    "\u03bcs": 1_000,  # Greek mu; Go accepts both
    "ms": 1_000_000,
    "s": SECOND,
    "m": 60 * SECOND,
    "h": 3600 * SECOND,
}
#: Go's time.Duration is a signed 64-bit count of nanoseconds, or about 292 years.
MAX_NANOSECONDS: Final = 2**63 - 1
_PERIOD_UNITS: Final = _UNITS | {"d": 24 * _UNITS["h"], "w": 7 * 24 * _UNITS["h"]}
_PART: Final = re.compile(rf"([0-9]*)(?:\.([0-9]*))?({'|'.join(_PERIOD_UNITS)})")
#: Maximum length of a duration string.
_MAX_CHARACTERS: Final = 64
#: Scale factor for summing components exactly, whatever their number of decimals.
_EXACT: Final[int] = 10**_MAX_CHARACTERS


def parse_duration(text: str) -> int:
    """Parse a Go duration into nanoseconds. Raises ValueError with Go's wording if `text` is invalid."""
    return _parse(text, _UNITS)


def parse_period(text: str) -> int:
    """Parse a Go duration that may also have days and weeks, such as "1d12h", into nanoseconds. Raises ValueError."""
    return _parse(text, _PERIOD_UNITS)


def _parse(text: str, units: dict[str, int]) -> int:
    sign, rest = (-1, text[1:]) if text.startswith("-") else (1, text.removeprefix("+"))
    if rest == "0":
        return 0
    if not rest or len(text) > _MAX_CHARACTERS:
        raise ValueError(f'invalid duration "{text[:_MAX_CHARACTERS]}"')
    total = position = 0
    while position < len(rest):
        part = _PART.match(rest, position)
        if part is None or not (part[1] or part[2]) or part[3] not in units:
            raise ValueError(_problem(text, rest[position:]))
        whole, decimals = part[1], part[2] or ""
        total += int(whole + decimals.ljust(_MAX_CHARACTERS, "0")) * units[part[3]]
        position = part.end()
    nanoseconds = total // _EXACT  # Go also truncates fractions of a nanosecond.
    if nanoseconds > MAX_NANOSECONDS:
        raise ValueError(f'invalid duration "{text}": longer than 292 years')
    return sign * nanoseconds


def _problem(text: str, rest: str) -> str:
    if re.fullmatch(r"[0-9]+(\.[0-9]*)?", rest):
        return f'missing unit in duration "{text}" (write 10s, 5m, 1h30m)'
    return f'invalid duration "{text}"'


def format_duration(nanoseconds: int) -> str:
    """Format nanoseconds as Go does: 1h15m0s, 1.5s, 100ms, 0s."""
    sign, rest = ("-", -nanoseconds) if nanoseconds < 0 else ("", nanoseconds)
    if rest == 0:
        return "0s"
    if rest < SECOND:
        unit = next(name for name in ("ms", "\u00b5s", "ns") if rest >= _UNITS[name])
        return f"{sign}{_decimal(rest, _UNITS[unit])}{unit}"
    minutes, seconds = divmod(rest, 60 * SECOND)
    hours, minutes = divmod(minutes, 60)
    text = f"{_decimal(seconds, SECOND)}s"
    if hours:
        return f"{sign}{hours}h{minutes}m{text}"
    return f"{sign}{minutes}m{text}" if minutes else f"{sign}{text}"


def _decimal(value: int, unit: int) -> str:
    whole, rest = divmod(value, unit)
    digits = len(str(unit)) - 1
    return f"{whole}.{rest:0{digits}}".rstrip("0").rstrip(".") if rest else str(whole)
