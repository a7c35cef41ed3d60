"""The bounded queue for bcrypt's threads, in which clients take turns so that one cannot lock out the others.

A client is an address. Its user names take turns too, because a proxy's address stands for many clients.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from dualmode import errors

#: Threads that compute hashes. There are few, so that logins cannot starve the event loop of CPU time.
BCRYPT_THREADS: Final = 2
#: Logins and password changes of one client that may wait for a thread. Alone, the last one waits about 6 seconds.
WAITING_PASSWORDS_PER_CLIENT: Final = 256
#: The same limit for all clients together.
WAITING_PASSWORDS: Final = 1024
#: A client that has reached its limit gets this fraction of it in addition, for user names with few waiting calls.
_RESERVE_DIVISOR: Final = 2
#: Few calls are fewer than this fraction of the client's limit.
_SHARE_DIVISOR: Final = 16


class _Line:
    """The calls of a client, or of one of its user names. Only those that hold one of its `turns` move on."""

    def __init__(self) -> None:
        self.calls = 0
        self.turns = trio.Semaphore(BCRYPT_THREADS)


class PasswordQueue:
    """A queue for BCRYPT_THREADS slots."""

    def __init__(self, per_client: int = WAITING_PASSWORDS_PER_CLIENT, in_all: int = WAITING_PASSWORDS) -> None:
        self._max_client_calls = BCRYPT_THREADS + per_client
        self._reserve = per_client // _RESERVE_DIVISOR
        self._share = per_client // _SHARE_DIVISOR
        self._max_calls = BCRYPT_THREADS + in_all
        self._threads = trio.Semaphore(BCRYPT_THREADS)
        #: The calls that hold or await a slot, and their clients.
        self._calls = 0
        self._clients: dict[str, _Line] = {}
        self._users: dict[tuple[str, str], _Line] = {}

    @asynccontextmanager
    async def slot(self, name: str, user_name: str = "") -> AsyncIterator[None]:
        """Hold a slot for the client `name`. Raises TOO_MANY_REQUESTS if too many calls are waiting."""
        client = self._clients.get(name) or _Line()
        user = self._users.get((name, user_name)) or _Line()
        max_client_calls = self._max_client_calls + (self._reserve if user.calls < self._share else 0)
        if client.calls >= max_client_calls or self._calls >= self._max_calls:
            raise errors.TOO_MANY_REQUESTS
        self._clients[name] = client
        self._users[name, user_name] = user
        client.calls += 1
        user.calls += 1
        self._calls += 1
        try:
            async with _holding(user.turns), _holding(client.turns), _holding(self._threads):
                yield
        finally:
            self._calls -= 1
            client.calls -= 1
            user.calls -= 1
            if not user.calls:
                del self._users[name, user_name]
            if not client.calls:
                del self._clients[name]


@asynccontextmanager
async def _holding(semaphore: trio.Semaphore) -> AsyncIterator[None]:
    """Hold a semaphore. A free one is taken without a task switch, so a burst of cached logins forms no queue."""
    try:
        semaphore.acquire_nowait()
    except trio.WouldBlock:
        await semaphore.acquire()
    try:
        yield
    finally:
        semaphore.release()
