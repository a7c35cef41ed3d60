"""Go-compatible text: string literals, hexadecimal bytes and human-readable sizes."""

from __future__ import annotations

import math
import re
from binascii import hexlify
from typing import Final

_ESCAPES: Final = {
    0x07: "\\a",
    0x08: "\\b",
    0x09: "\\t",
    0x0A: "\\n",
    0x0B: "\\v",
    0x0C: "\\f",
    0x0D: "\\r",
    0x22: '\\"',
    0x5C: "\\\\",
}
_UNESCAPED: Final = {escape[1:].encode(): bytes((code,)) for code, escape in _ESCAPES.items()}
#: A Go escape sequence: a letter, an octal or hexadecimal byte, or a code point. The last group means invalid.
_ESCAPE: Final = re.compile(
    rb'\\(?:([abfnrtv\\"])|([0-3][0-7]{2})|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|())', re.DOTALL
)


class _QuotedCharacters(dict[int, str]):
    """A table for `str.translate`, with each character as it appears in a Go string literal."""

    def __missing__(self, code: int) -> str:
        if 0xDC80 <= code <= 0xDCFF:
            text = f"\\x{code - 0xDC00:02x}"
        elif chr(code).isprintable():
            text = chr(code)
        elif code < 0x80:
            text = f"\\x{code:02x}"
        else:
            text = f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
        if code < 0x10000:  # This bounds the table.
            self[code] = text
        return text


_QUOTED: Final = _QuotedCharacters(_ESCAPES)


def quoted(data: bytes) -> str:
    """Format `data` as a Go string literal, escaping unprintable characters and invalid UTF-8."""
    return f'"{data.decode("utf-8", "surrogateescape").translate(_QUOTED)}"'


def unquoted(literal: bytes) -> bytes:
    """Decode the contents of a Go string literal. Raises ValueError for an invalid escape."""
    return _ESCAPE.sub(_unescaped, literal)


def _unescaped(match: re.Match[bytes]) -> bytes:
    letter, octal, byte, short, long, _ = match.groups()
    if letter:
        return _UNESCAPED[letter]
    if octal:
        return bytes((int(octal, 8),))
    if byte:
        return bytes((int(byte, 16),))
    if not (short or long):
        raise ValueError("invalid backslash escape")
    try:
        return chr(int(short or long, 16)).encode()
    except (ValueError, OverflowError):  # includes UnicodeEncodeError for a lone surrogate
        raise ValueError("escape is not a valid Unicode code point") from None


def as_hex(data: bytes) -> bytes:
    r"""Format each byte as an escape such as `\\x61`."""
    return b"\\x" + hexlify(data, b" ").replace(b" ", b"\\x") if data else b""


def format_size(size: int) -> str:
    """Format a size in decimal units, with one decimal place below 10: "20 kB", "1.5 MB"."""
    if size < 10:
        return f"{size} B"
    power = int(math.log(size) / math.log(1000))
    value = math.floor(size / 1000**power * 10 + 0.5) / 10
    unit = ("B", "kB", "MB", "GB", "TB", "PB", "EB")[power]
    return f"{value:.1f} {unit}" if value < 10 else f"{value:.0f} {unit}"
