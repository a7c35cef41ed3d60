"""Extra places behind a full queue, so that the client that filled it cannot shut out the others.

A client is a user, or else an address. So the clients of a proxy count as one unless they have different users, and so
do all clients on Unix sockets.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import Final

from dualmode import errors

#: The reserve is this fraction of the queue's limit, and one client's share is this fraction of the reserve.
_RESERVE_DIVISOR: Final = 4
_SHARE_DIVISOR: Final = 16


class Reserve:
    """The places beyond a queue's `limit`, of which each client gets a small share.

    It is consulted only while the queue is full, so requests need no accounting until then or when they leave.
    """

    def __init__(self, limit: int) -> None:
        self._places = limit // _RESERVE_DIVISOR
        self._share = self._places // _SHARE_DIVISOR
        #: The clients of the requests beyond the limit, oldest first.
        self._holders: deque[str] = deque()
        self._held = Counter[str]()

    def take(self, client: str, excess: int) -> None:
        """Take a place in a queue that holds `excess` requests more than its limit. Raises TOO_MANY_REQUESTS."""
        while len(self._holders) > excess:  # These requests have since moved up into the queue proper.
            holder = self._holders.popleft()
            self._held[holder] -= 1
            if not self._held[holder]:
                del self._held[holder]
        if excess >= self._places or self._held[client] >= self._share:
            raise errors.TOO_MANY_REQUESTS
        self._holders.append(client)
        self._held[client] += 1
