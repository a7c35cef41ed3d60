"""A queue that serves users round-robin, and each user's connections round-robin.

A user with a hundred connections, or a hundred requests on one, gets no more turns than a user with a single request.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar

Waiting = TypeVar("Waiting")


class Party(NamedTuple):
    """The origin of a request: its user (or its host, if it is anonymous) and its connection."""

    user: str
    connection: str


class FairQueue(Generic[Waiting]):
    """Distinct, hashable items that wait in fair order."""

    def __init__(self) -> None:
        #: At all levels, the next to be served comes first.
        self._users: OrderedDict[str, OrderedDict[Party, OrderedDict[Waiting, None]]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._users)

    def add(self, party: Party, waiting: Waiting) -> None:
        """Add an item after the earlier ones from the same connection."""
        self._users.setdefault(party.user, OrderedDict()).setdefault(party, OrderedDict())[waiting] = None

    def take(self) -> Waiting | None:
        """Remove and return the next item, or None if the queue is empty."""
        if not self._users:
            return None
        return self.take_from(next(iter(next(iter(self._users.values())))))

    def rotate(self) -> Waiting | None:
        """Return the next item and move it to the back, or return None if the queue is empty."""
        if not self._users:
            return None
        party = next(iter(next(iter(self._users.values()))))
        waiting = self.take_from(party)
        self.add(party, waiting)
        return waiting

    def next_party(self, is_eligible: Callable[[Party], bool]) -> Party | None:
        """Return the first eligible party in the order of service, or None."""
        return next((party for parties in self._users.values() for party in parties if is_eligible(party)), None)

    def take_from(self, party: Party) -> Waiting:
        """Remove and return the oldest item of a party that has one, and move the party to the back."""
        parties = self._users[party.user]
        self._users.move_to_end(party.user)
        parties.move_to_end(party)
        waiting = next(iter(parties[party]))
        self.remove(party, waiting)
        return waiting

    def remove(self, party: Party, waiting: Waiting) -> None:
        """Remove an item, which must be in the queue."""
        parties = self._users[party.user]
        line = parties[party]
        del line[waiting]
        if not line:
            del parties[party]
        if not parties:
            del self._users[party.user]
