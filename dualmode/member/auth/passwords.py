"""Password hashing with bcrypt, in worker threads. A hash takes about 50 ms of CPU time and releases the GIL."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from dualmode import errors
from dualmode.member.auth.verified_passwords import VerifiedPasswords
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import bcrypt
else:
    bcrypt = lazily("bcrypt")

#: Threads that compute hashes. There are few, so that logins cannot starve the event loop of CPU time.
BCRYPT_THREADS: Final = 2
#: bcrypt ignores the rest of a longer password.
BCRYPT_PASSWORD_BYTES: Final = 72
#: Logins and password changes that may wait for a thread; more are rejected. The last one waits about 6 seconds.
WAITING_PASSWORDS: Final = 256

#: The version prefix that Go's bcrypt writes, so that stored hashes look the same as etcd's.
_PREFIX = b"2a"

Result = TypeVar("Result")


def hash_now(password: str, cost: int) -> bytes:
    """Return a bcrypt hash, blocking the caller. Only log entries from etcd 3.4 are hashed on the event loop."""
    salt = bcrypt.gensalt(cost, prefix=_PREFIX)
    return bcrypt.hashpw(_significant(password), salt)


def matches_now(password: bytes, hashed: bytes) -> bool:
    """Return whether a password matches a bcrypt hash, blocking the caller."""
    try:
        return bcrypt.checkpw(password, hashed)
    except ValueError:  # not a bcrypt hash, for example after an empty password was set
        return False


def _significant(password: str) -> bytes:
    return password.encode()[:BCRYPT_PASSWORD_BYTES]


class Passwords:
    """A hasher and checker of passwords. `cost` is the bcrypt cost; each increment doubles the time."""

    def __init__(
        self,
        cost: int,
        verified: VerifiedPasswords,
        most_waiting: int = WAITING_PASSWORDS,
        matches_now: Callable[[bytes, bytes], bool] = matches_now,
    ) -> None:
        self._cost = cost
        self._verified = verified
        self._most_waiting = most_waiting
        self._matches_now = matches_now
        self._threads = trio.CapacityLimiter(BCRYPT_THREADS)

    async def hash(self, password: str) -> bytes:
        """Return the hash of a new password. Raises PASSWORD_TOO_LONG or TOO_MANY_REQUESTS."""
        if len(password.encode()) > BCRYPT_PASSWORD_BYTES:
            raise errors.PASSWORD_TOO_LONG
        return await self._in_thread(hash_now, password, self._cost)

    async def matches(self, password: str, hashed: bytes) -> bool:
        """Return whether a password matches a stored hash. Raises TOO_MANY_REQUESTS."""
        significant = _significant(password)
        if self._verified.knows(significant, hashed):
            return True
        if not await self._in_thread(self._matches_now, significant, hashed):
            return False
        self._verified.add(significant, hashed)
        return True

    async def _in_thread(self, function: Callable[..., Result], *arguments: object) -> Result:
        if self._threads.statistics().tasks_waiting >= self._most_waiting:
            raise errors.TOO_MANY_REQUESTS
        # A cancelled call does not wait for its thread, which keeps its slot until it finishes.
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads, abandon_on_cancel=True)
