"""A cache of recently verified passwords, so that repeated logins do not each cost a bcrypt computation.

The cache holds a keyed hash of each password, indexed by the bcrypt hash that it matched. A new password has a new
bcrypt hash, so the old entry is never used again.
"""

from __future__ import annotations

import hmac
from hashlib import blake2b
from typing import Final

#: The maximum number of cached passwords.
VERIFIED_PASSWORDS: Final = 4096


class VerifiedPasswords:
    """An LRU cache of verified passwords. `key` is 16 to 64 random bytes, generated once per process."""

    def __init__(self, key: bytes, most: int = VERIFIED_PASSWORDS) -> None:
        self._most = most
        self._key = key
        #: Maps a bcrypt hash to the keyed hash of its password, least recently used first.
        self._right: dict[bytes, bytes] = {}

    def _digest(self, password: bytes, hashed: bytes) -> bytes:
        # The salted bcrypt hash is part of the input, so equal passwords of two users have different digests.
        return blake2b(len(hashed).to_bytes(4, "big") + hashed + password, key=self._key, digest_size=32).digest()

    def add(self, password: bytes, hashed: bytes) -> None:
        """Record that bcrypt has verified `password` against `hashed`."""
        self._right.pop(hashed, None)
        while len(self._right) >= self._most:
            del self._right[next(iter(self._right))]
        self._right[hashed] = self._digest(password, hashed)

    def knows(self, password: bytes, hashed: bytes) -> bool:
        """Return whether the password was verified earlier. False does not mean that it is wrong."""
        known = self._right.get(hashed)
        if known is None or not hmac.compare_digest(known, self._digest(password, hashed)):
            return False
        self._right[hashed] = self._right.pop(hashed)
        return True
