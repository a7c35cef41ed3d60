"""Password hashing with bcrypt, in worker threads. A hash takes about 50 ms of CPU time and releases the GIL.

The cache of verified passwords is consulted only by a check that holds a thread's slot. Otherwise a client could tell a
cached password from a wrong one without paying for bcrypt, by filling the queue or by cancelling checks that wait.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

import trio

from dualmode import errors
from dualmode.member.auth.password_queue import PasswordQueue
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import bcrypt
else:
    bcrypt = lazily("bcrypt")

#: bcrypt ignores the rest of a longer password.
BCRYPT_PASSWORD_BYTES: Final = 72

#: The version prefix that Go's bcrypt writes, so that stored hashes look the same as etcd's.
_PREFIX = b"2a"

#: The maximum number of cached passwords.
VERIFIED_PASSWORDS: Final = 4096


class VerifiedPasswords:
    """An LRU cache of verified passwords. `key` is 16 to 64 random bytes, generated once per process.

    The cache holds a keyed hash of each password, indexed by the bcrypt hash that it matched. A new password has a new
    bcrypt hash, so the old entry is never used again.
    """

    def __init__(self, key: bytes, most: int = VERIFIED_PASSWORDS) -> None:
        self._most = most
        self._key = key
        #: Maps a bcrypt hash to the keyed hash of its password, least recently used first.
        self._digests: dict[bytes, bytes] = {}

    def _digest(self, password: bytes, hashed: bytes) -> bytes:
        # The salted bcrypt hash is part of the input, so equal passwords of two users have different digests.
        return blake2b(len(hashed).to_bytes(4, "big") + hashed + password, key=self._key, digest_size=32).digest()

    def add(self, password: bytes, hashed: bytes) -> None:
        """Record that bcrypt has verified `password` against `hashed`."""
        self._digests.pop(hashed, None)
        while len(self._digests) >= self._most:
            del self._digests[next(iter(self._digests))]
        self._digests[hashed] = self._digest(password, hashed)

    def knows(self, password: bytes, hashed: bytes) -> bool:
        """Return whether the password was verified earlier. False does not mean that it is wrong."""
        known = self._digests.get(hashed)
        if known is None or not hmac.compare_digest(known, self._digest(password, hashed)):
            return False
        self._digests[hashed] = self._digests.pop(hashed)
        return True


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
    return password.encode("utf-8", "surrogateescape")[:BCRYPT_PASSWORD_BYTES]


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
