"""Parsing of integers such as 5000, 1_000, 0x10 and 8.589934592e+09.

The last form is accepted because Helm stores numbers as floats and writes large ones with an exponent.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

_DECIMAL: Final = re.compile(r"[+-]?[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?")
#: Limits that keep the arithmetic cheap on hostile input.
_TEXT_CHARACTERS: Final = 40
_LARGEST_EXPONENT: Final = 20


def parse_integer(text: str) -> int:
    """Parse an integer. Raises ValueError if `text` is not one, or has a leading zero, which etcd reads as octal."""
    text = text.strip()
    if re.fullmatch(r"[+-]?0[0-9_]+", text) and text.strip("+-0_"):
        raise ValueError(f'"{text[:_TEXT_CHARACTERS]}" has a leading zero, which etcd reads as octal; remove it')
    try:
        return int(text, 0)
    except ValueError:
        pass
    if len(text) <= _TEXT_CHARACTERS and _DECIMAL.fullmatch(text):
        number = Decimal(text)
        if number.adjusted() <= _LARGEST_EXPONENT and number == number.to_integral_value():
            return int(number)
    raise ValueError(f'"{text[:_TEXT_CHARACTERS]}" is not an integer')
