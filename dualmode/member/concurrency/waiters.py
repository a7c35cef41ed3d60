"""Fail the calls that wait for a lock or an election at a member whose disk hangs.

Such a member applies nothing, so a waiter would never learn of its turn. Its lease is still renewed, so it would block
all later waiters for as long as the disk hangs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from dualmode import errors
from dualmode.member.replica.leader_streams import CHECKS_WITHOUT_LEADER


class Waiters:
    """The calls that wait for their turn at this member."""

    def __init__(self) -> None:
        self._scopes: set[trio.CancelScope] = set()
        self._checks_cut_off = 0

    @property
    def is_cut_off(self) -> bool:
        """Whether the last check found this member cut off by its disk."""
        return self._checks_cut_off > 0

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Interrupt the block with NO_LEADER if this member stays cut off."""
        with trio.CancelScope() as scope:
            self._scopes.add(scope)
            try:
                yield
            finally:
                self._scopes.remove(scope)
        if scope.cancelled_caught:
            raise errors.NO_LEADER

    def check(self, is_cut_off: bool) -> None:
        """Record whether this member is cut off by its disk. Call this once per election timeout."""
        self._checks_cut_off = self._checks_cut_off + 1 if is_cut_off else 0
        if self._checks_cut_off >= CHECKS_WITHOUT_LEADER:
            for scope in self._scopes:
                scope.cancel()
