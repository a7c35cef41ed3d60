"""Decides: whose turn it is, when more people want something than can have it: by user, then by connection.

Each user has a turn, then the next user; each time another one of their connections has it. So who opens a hundred
connections, or asks for a hundred things on one, gets no more than who asks for one.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass
from typing import Generic, TypeVar

Waiting = TypeVar("Waiting")


@dataclass(frozen=True, slots=True)
class Party:
    """Who asks: a user, or the host that they call from where nobody logs in; and their connection."""

    user: str
    connection: str


class FairQueue(Generic[Waiting]):
    """What waits, in the order in which it is to be served."""

    def __init__(self) -> None:
        #: Who is next stands in front, in both.
        self._users: OrderedDict[str, OrderedDict[str, deque[Waiting]]] = OrderedDict()

    def add(self, party: Party, waiting: Waiting) -> None:
        """Behind what the same connection has waiting."""
        self._users.setdefault(party.user, OrderedDict()).setdefault(party.connection, deque()).append(waiting)

    def take(self) -> Waiting | None:
        """The next one, None when nothing waits."""
        if not self._users:
            return None
        user, connections = self._users.popitem(last=False)
        connection, line = connections.popitem(last=False)
        waiting = line.popleft()
        if line:
            connections[connection] = line
        if connections:
            self._users[user] = connections
        return waiting

    def remove(self, party: Party, waiting: Waiting) -> None:
        """It does not wait any more; it must be there."""
        connections = self._users[party.user]
        line = connections[party.connection]
        line.remove(waiting)
        if not line:
            del connections[party.connection]
        if not connections:
            del self._users[party.user]
