r"""Splitting of the input lines of `txn` and `watch -i` into words, as etcdctl does.

A double-quoted string is a Go literal with escapes, and a single-quoted string is taken literally. Any other word keeps
its quotes and backslashes, so {"port":8080} and C:\\dir need no escaping.
"""

from __future__ import annotations

import re
from typing import Final

from dualmode.ctl.output.go_strings import unquoted

_SPACES: Final = " \t\n\f\r"
_WORD: Final = re.compile(rf""""((?:[^"\\]|\\.)*)"|'([^']*)'|([^'"{_SPACES}][^{_SPACES}]*)""", re.DOTALL)


def split(line: str) -> list[str]:
    """Split `line` into words. Raises ValueError for an unterminated quote."""
    words, end = [], 0
    for match in _WORD.finditer(line):
        _check_gap(line[end : match.start()])
        literal, plain, bare = match.groups()
        words.append(go_string(literal) if literal is not None else plain if plain is not None else bare)
        end = match.end()
    _check_gap(line[end:])
    return words


def go_string(literal: str) -> str:
    """Decode the contents of a double-quoted Go string literal. Raises ValueError for an invalid escape."""
    return unquoted(literal.encode("utf-8", "surrogateescape")).decode("utf-8", "surrogateescape")


def _check_gap(gap: str) -> None:
    if gap.strip(_SPACES):
        raise ValueError("unterminated quoted string")
