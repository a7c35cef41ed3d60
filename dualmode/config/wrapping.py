"""Removal of unintended quotes, whitespace and line endings around option values.

`docker run --env-file` and Compose lists keep quotes that a shell would remove, and Windows editors leave carriage
returns. Taken literally, they would select a different name, or a new and empty data directory.
"""

from __future__ import annotations

from typing import Final

#: Opening and closing quotation marks, including the typographic ones that word processors insert.
_QUOTES: Final = {'"': '"', "'": "'", "\u201c": "\u201d", "\u2018": "\u2019", "\u201e": "\u201c", "\u00ab": "\u00bb"}
_MARKS: Final = frozenset(_QUOTES) | frozenset(_QUOTES.values())
#: Invisible characters that `str.strip` keeps: the byte order mark, zero-width characters and NUL.
_INVISIBLE: Final = "\ufeff\u200b\u200c\u200d\u2060\0"


def unwrap(text: str) -> str:
    """Strip whitespace and quotes from a value, or from each item of a list.

    Raises ValueError for an unmatched quote.
    """
    text = trim(text)
    if not text or (text[0] not in _MARKS and text[-1] not in _MARKS):
        return text
    if _is_quoted(text):
        return trim(text[1:-1])
    parts = [trim(part) for part in text.split(",")]
    if all(_is_quoted(part) for part in parts):
        return ",".join(trim(part[1:-1]) for part in parts)
    if text[0] in _QUOTES:
        raise ValueError(f"{text} has an opening quote but no closing quote; remove it")
    if text[-1] == '"':
        raise ValueError(f"{text} has a closing quote but no opening quote; remove it")
    return text


def unquote(text: str) -> str:
    """Strip only line endings and a matching pair of quotes, for values in which spaces and lone quotes matter."""
    text = text.rstrip("\r\n")
    return text[1:-1] if _is_quoted(text) else text


def trim(text: str) -> str:
    """Strip whitespace and invisible characters from both ends."""
    while text != (shorter := text.strip().strip(_INVISIBLE)):
        text = shorter
    return text


def _is_quoted(text: str) -> bool:
    end = _QUOTES.get(text[:1])
    return end is not None and len(text) > 1 and text[-1] == end and end not in text[1:-1]
