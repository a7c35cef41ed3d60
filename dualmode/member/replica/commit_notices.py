"""Commit notices that a leader holds back, so that its next append can carry the commit index instead.

Raft announces each new commit index with an append that has no entries, which wakes every follower a second time per
write. While writes follow each other closely, such a notice is held back, and the next append makes it unnecessary. A
notice is only ever delayed or superseded, which Raft tolerates for any message.

A follower that is waiting for the commit index gets it immediately: one that forwarded a write, or is sent any other
message, such as a read index. The replica only lets notices about key-value writes be held.
"""

from __future__ import annotations

import math
from typing import Final

from dualmode.raft import Message, MessageType

_APPEND: Final = MessageType.APPEND


class CommitNotices:
    """The notices that a leader is holding back. Its owner calls `release` at `deadline`."""

    def __init__(self, delay_seconds: float) -> None:
        self._delay_seconds = delay_seconds
        self._held: dict[int, Message] = {}
        #: When the held notices are due. Infinite while there are none.
        self.deadline = math.inf
        #: For each follower, the index of its last forwarded entry, until it is notified that this entry is committed.
        self._awaited: dict[int, int] = {}
        self._noticed_at = -math.inf
        #: Whether the last entries were sent within the delay after a notice, as the next ones probably will be.
        self._is_append_expected = False

    def note_forwarded(self, member_id: int, index: int) -> None:
        """Record that a client of the follower `member_id` is waiting for the entry at `index`."""
        self._awaited[member_id] = index

    def filter(self, messages: list[Message], may_hold: bool, now: float) -> list[Message]:
        """Return the messages to send now. With `may_hold`, appends without entries may be held back."""
        held, awaited = self._held, self._awaited
        due: list[Message] = []
        for message in messages:
            to = message.to
            earlier = held.pop(to, None) if held else None
            if message.type is not _APPEND:
                if earlier is not None:
                    due.append(earlier)
            elif message.entries:
                self._is_append_expected = now - self._noticed_at < self._delay_seconds
            elif may_hold:
                self._noticed_at = now
                if self._is_append_expected and to not in awaited:
                    held[to] = message
                    continue
            if to in awaited and message.type is _APPEND and message.commit >= awaited[to]:
                del awaited[to]
            due.append(message)
        if not held:
            self.deadline = math.inf
        elif self.deadline == math.inf:
            self.deadline = now + self._delay_seconds
        return due

    def release(self) -> list[Message]:
        """Remove and return the held notices, because no append has followed them."""
        due = list(self._held.values())
        if due:
            self._held.clear()
            self.deadline = math.inf
            self._is_append_expected = False
        return due
