"""Conversion of the arguments and flags of commands such as `get` and `del` into key ranges."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.api.key_range import prefix_end
from dualmode.ctl.command_line.flags import boolean
from dualmode.ctl.errors import bad_arguments

_EVERYTHING: Final = b"\0"
RANGE_FLAGS: Final = (
    boolean("prefix", "Select all keys that start with KEY."),
    boolean("from-key", "Select all keys that are greater than or equal to KEY."),
)


def as_bytes(word: str) -> bytes:
    """Return the original bytes of a command-line argument, even if they are not valid UTF-8."""
    return word.encode("utf-8", "surrogateescape")


def interval(words: Sequence[str], prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """Return the key and range end that the arguments select. Raises CommandError if they conflict with the flags."""
    if prefix and from_key:
        raise bad_arguments("`--prefix` and `--from-key` cannot be set at the same time, choose one")
    key = as_bytes(words[0])
    if (prefix or from_key) and len(words) > 1:
        raise bad_arguments("too many arguments, only accept one argument when `--prefix` or `--from-key` is set")
    if from_key:
        return key or _EVERYTHING, _EVERYTHING
    if prefix:
        return (key, prefix_end(key)) if key else (_EVERYTHING, _EVERYTHING)
    return key, as_bytes(words[1]) if len(words) > 1 else b""
