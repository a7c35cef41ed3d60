"""Decides: which changes of members wait to enter the log, which for their entry, and which have waited too long.

Raft takes one after the other. At the leader the next one waits for its turn. What a follower sends to the leader may
come while another one is under way; then an empty entry takes its place and nobody hears of it. So it is proposed again
when its entry has not come for a while. Done twice it does nothing the second time, except a change of URLs, which
could undo one that came in between: that is asked for once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dualmode.raft import ConfChange, ConfChangeType
from dualmode.rpc.calls import Reply

#: A change of members whose entry has not come is proposed again: another one may have been under way.
MEMBER_CHANGE_RETRY_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class ProposedChange:
    """A change of members that was asked for here."""

    change: ConfChange
    reply: Reply
    #: Seconds on the loop's clock.
    deadline: float


class ProposedChanges:
    """Those that were asked for at this member."""

    def __init__(self, retry_seconds: float = MEMBER_CHANGE_RETRY_SECONDS) -> None:
        self._retry_seconds = retry_seconds
        self._incoming: list[ProposedChange] = []
        #: By the id of the change: when it is proposed again, and the change.
        self._in_log: dict[int, tuple[float, ProposedChange]] = {}

    def add(self, change: ConfChange, reply: Reply, deadline: float) -> None:
        """A change is asked for."""
        self._incoming.append(ProposedChange(change, reply, deadline))

    @property
    def are_waiting_to_enter(self) -> bool:
        """Whether `enter` has something to do."""
        return bool(self._incoming)

    def enter(self, propose: Callable[[ConfChange], None], now: float) -> None:
        """Proposes the one that has waited longest, unless nobody waits for it any more. Where `propose` raises it goes
        on waiting."""
        first = self._incoming[0]
        if first.reply.is_awaited:
            propose(first.change)
            self._in_log[first.change.id] = now + self._retry_seconds, first
        del self._incoming[0]

    def take(self, change_id: int) -> Reply | None:
        """Who asked for the change whose entry is being applied, if that was here."""
        _, proposed = self._in_log.pop(change_id, (0.0, None))
        if proposed is None:  # it waits to be proposed again
            proposed = next((one for one in self._incoming if one.change.id == change_id != 0), None)
            if proposed is None:
                return None
            self._incoming.remove(proposed)
        return proposed.reply

    def ask_again(self, now: float) -> bool:
        """Those whose entry has not come for long enough wait to enter the log once more; whether there are any."""
        overdue = [
            one for at, one in self._in_log.values() if at <= now and one.change.type != ConfChangeType.UPDATE_NODE
        ]
        for one in overdue:
            del self._in_log[one.change.id]
        self._incoming += overdue
        return bool(overdue)

    def expired(self, now: float) -> list[ProposedChange]:
        """Takes out those whose time is over. They may still be applied; nobody is told then."""
        late = [one for one in (*(one for _, one in self._in_log.values()), *self._incoming) if one.deadline <= now]
        if late:
            self._in_log = {one: entry for one, entry in self._in_log.items() if entry[1].deadline > now}
            self._incoming = [proposed for proposed in self._incoming if proposed.deadline > now]
        return late

    def all(self) -> list[ProposedChange]:
        """Takes out all, at the end of the server."""
        everyone = [*self._incoming, *(one for _, one in self._in_log.values())]
        self._incoming, self._in_log = [], {}
        return everyone
