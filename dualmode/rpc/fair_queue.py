"""A queue that serves users round-robin, and each user's connections round-robin.

A user with a hundred connections, or a hundred requests on one, gets no more turns than a user with a single request.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass
from typing import Generic, TypeVar

Waiting = TypeVar("Waiting")


@dataclass(frozen=True, slots=True)
class Party:
    """The origin of a request: its user (or its host, if it is anonymous) and its connection."""

    user: str
    connection: str


class FairQueue(Generic[Waiting]):
    """Waiting items, in fair order."""

    def __init__(self) -> None:
        #: At both levels, the next to be served comes first.
        self._users: OrderedDict[str, OrderedDict[str, deque[Waiting]]] = OrderedDict()

    def add(self, party: Party, waiting: Waiting) -> None:
        """Add an item after the earlier ones from the same connection."""
        self._users.setdefault(party.user, OrderedDict()).setdefault(party.connection, deque()).append(waiting)

    def take(self) -> Waiting | None:
        """Remove and return the next item, or None if the queue is empty."""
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
        """Remove an item, which must be in the queue."""
        connections = self._users[party.user]
        line = connections[party.connection]
        line.remove(waiting)
        if not line:
            del connections[party.connection]
        if not connections:
            del self._users[party.user]
