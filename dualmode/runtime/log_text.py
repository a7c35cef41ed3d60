"""The limits and escaping that apply to every log event, because any field may hold text that a client chose."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

#: The maximum lengths of a field and of a stack trace. The message counts as a field.
FIELD_CHARACTERS: Final = 2048
STACKTRACE_CHARACTERS: Final = 16_384

#: Characters that a terminal or a log collector would interpret: controls, line separators, overrides of the writing
#: direction, and surrogates, which UTF-8 cannot encode.
_UNSAFE: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def bounded(value: Any, limit_characters: int = FIELD_CHARACTERS) -> Any:
    """Return `value`, or the start of its text with a note of the full length if that text exceeds the limit."""
    if value is None or isinstance(value, int | float):
        return value
    whole = value if isinstance(value, str | bytes) else str(value)
    if len(whole) <= limit_characters:
        return value
    return f"{as_text(whole[:limit_characters])}... ({len(whole)} in all)"


def as_text(value: object) -> str:
    """Convert a value to text. Bytes that are not UTF-8 become escape sequences."""
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)


def escaped(text: str) -> str:
    """Replace unsafe characters with `\\uXXXX`. Applied to compact JSON, this keeps its meaning."""
    return text if text.isprintable() else _UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def indented(text: str) -> str:
    """Escape text of several lines, and indent all lines but the first so that none can pass for an event."""
    return "\n    ".join(map(escaped, text.rstrip("\n").split("\n")))


def escaped_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return fields for the console formats, in which values with unsafe characters are quoted and escaped."""
    return {name: _shown(value) for name, value in fields.items()}


def _shown(value: Any) -> Any:
    """The console renderer prints most strings as they are, and the `repr` of anything else."""
    text = repr(value)
    is_safe = text.isprintable() and (not isinstance(value, str) or value.isprintable())
    return value if is_safe else _Verbatim(escaped(text))


class _Verbatim:
    """Text that the console renderer prints unchanged."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text
