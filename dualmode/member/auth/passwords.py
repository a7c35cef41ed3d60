"""Password hashing with bcrypt, in worker threads. A hash takes about 50 ms of CPU time and releases the GIL.

The cache of verified passwords is consulted only by a check that holds a thread's slot. Otherwise a client could tell a
cached password from a wrong one without paying for bcrypt, by filling the queue or by cancelling checks that wait.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from dualmode import errors
from dualmode.member.auth.password_queue import PasswordQueue
from dualmode.member.auth.verified_passwords import VerifiedPasswords
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import bcrypt
else:
    bcrypt = lazily("bcrypt")

#: bcrypt ignores the rest of a longer password.
BCRYPT_PASSWORD_BYTES: Final = 72

#: The version prefix that Go's bcrypt writes, so that stored hashes look the same as etcd's.
_PREFIX = b"2a"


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
        queue: PasswordQueue | None = None,
        matches_now: Callable[[bytes, bytes], bool] = matches_now,
    ) -> None:
        self._cost = cost
        self._verified = verified
        self._queue = queue or PasswordQueue()
        self._matches_now = matches_now

    async def hash(self, password: str, client: str = "") -> bytes:
        """Return the hash of a new password that `client` sent. Raises PASSWORD_TOO_LONG or TOO_MANY_REQUESTS."""
        if len(password.encode()) > BCRYPT_PASSWORD_BYTES:
            raise errors.PASSWORD_TOO_LONG
        async with self._queue.slot(client):
            return await trio.to_thread.run_sync(hash_now, password, self._cost)

    async def matches(self, password: str, hashed: bytes, client: str = "", user_name: str = "") -> bool:
        """Return whether a password that `client` sent matches a user's stored hash. Raises TOO_MANY_REQUESTS."""
        significant = _significant(password)
        async with self._queue.slot(client, user_name):
            await trio.lowlevel.checkpoint_if_cancelled()  # A cancelled miss would not start its thread.
            if self._verified.knows(significant, hashed):
                return True
            # A cancelled call waits for its thread, so that the slot stays taken.
            if not await trio.to_thread.run_sync(self._matches_now, significant, hashed):
                return False
            self._verified.add(significant, hashed)
            return True
