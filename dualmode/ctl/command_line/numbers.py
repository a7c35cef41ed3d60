"""Integer parsing with the syntax and error messages of Go's strconv."""

from __future__ import annotations

import re
from typing import Final

from dualmode.ctl.output.go_strings import quoted

#: The range of an int64.
LOWEST: Final = -(2**63)
HIGHEST: Final = 2**63 - 1
_UINT64: Final = (0, 2**64 - 1)
_DIGITS: Final = {
    8: re.compile(r"[0-7]+"),
    10: re.compile(r"[0-9]+"),
    16: re.compile(r"[0-9a-fA-F]+"),
    2: re.compile(r"[01]+"),
}
#: Prefixes that select the base when `base` is 0.
_PREFIXES: Final = {"0x": 16, "0X": 16, "0b": 2, "0B": 2, "0o": 8, "0O": 8}


def parse_int(text: str, base: int = 10) -> int:
    """Parse an int64. With base 0, a prefix selects the base: 0x1f, 017. Raises ValueError with Go's wording."""
    return _parse("ParseInt", text, base, (LOWEST, HIGHEST))


def parse_uint(text: str, base: int = 10) -> int:
    """Parse a uint64, which may not have a sign. Raises ValueError with Go's wording."""
    return _parse("ParseUint", text, base, _UINT64)


def _parse(function: str, text: str, base: int, bounds: tuple[int, int]) -> int:
    digits = text[1:] if bounds[0] and text[:1] in ("+", "-") else text
    if base == 0:
        base, digits = _base_of(digits)
    if _DIGITS[base].fullmatch(digits) is None:
        raise ValueError(f"strconv.{function}: parsing {quoted(text.encode(errors='surrogateescape'))}: invalid syntax")
    # Python converts very long numbers slowly or refuses them, and they are out of range anyway.
    number = int(digits, base) if len(digits.lstrip("0")) <= 64 else bounds[1] + 1
    number = -number if text.startswith("-") else number
    if not bounds[0] <= number <= bounds[1]:
        raise ValueError(f'strconv.{function}: parsing "{text}": value out of range')
    return number


def _base_of(digits: str) -> tuple[int, str]:
    """Return the base that the prefix selects, and the digits without the prefix and underscores."""
    if digits[:2] in _PREFIXES:
        base, digits = _PREFIXES[digits[:2]], digits[2:]
    else:
        base = 8 if digits.startswith("0") and len(digits) > 1 else 10
    return base, re.sub(r"(?<=[0-9a-fA-F])_(?=[0-9a-fA-F])", "", digits)
