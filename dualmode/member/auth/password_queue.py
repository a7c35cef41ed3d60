"""The bounded queue for bcrypt's threads, in which clients take turns so that one cannot lock out the others."""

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


class _Client:
    """One client's calls. Only those that hold one of its `turns` compete with other clients for a thread."""

    def __init__(self) -> None:
        self.calls = 0
        self.turns = trio.Semaphore(BCRYPT_THREADS)


class PasswordQueue:
    """A queue for BCRYPT_THREADS slots."""

    def __init__(self, per_client: int = WAITING_PASSWORDS_PER_CLIENT, in_all: int = WAITING_PASSWORDS) -> None:
        self._max_client_calls = BCRYPT_THREADS + per_client
        self._max_calls = BCRYPT_THREADS + in_all
        self._threads = trio.Semaphore(BCRYPT_THREADS)
        #: The calls that hold or await a slot, and their clients.
        self._calls = 0
        self._clients: dict[str, _Client] = {}

    @asynccontextmanager
    async def slot(self, name: str) -> AsyncIterator[None]:
        """Hold a slot for the client `name`. Raises TOO_MANY_REQUESTS if too many calls are waiting."""
        client = self._clients.get(name) or _Client()
        if client.calls >= self._max_client_calls or self._calls >= self._max_calls:
            raise errors.TOO_MANY_REQUESTS
        self._clients[name] = client
        client.calls += 1
        self._calls += 1
        try:
            async with _holding(client.turns), _holding(self._threads):
                yield
        finally:
            self._calls -= 1
            client.calls -= 1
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
