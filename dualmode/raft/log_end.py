"""A position in a Raft log."""

from __future__ import annotations

from typing import NamedTuple


class LogEnd(NamedTuple):
    """The last entry of a Raft log, or of a prefix of it. The greater of two is the more up-to-date log."""

    term: int = 0
    last_index: int = 0
