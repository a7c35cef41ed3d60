"""The mapping of keys and ranges between a client's view and the prefixed keys at the members.

The mapping preserves order and never merges two ranges. As in etcd's namespaced client, an open-ended range ends with
the namespace. There are two differences from etcd:

- A prefix that ends in 0xff ends after its last key, whereas etcd includes keys outside it.
- A key outside the namespace in a response is an error and is never passed on.
"""

from __future__ import annotations

from typing import Final

from dualmode.api.key_range import TO_THE_END, prefix_end
from dualmode.errors import Code, fixed_error

#: The error for a response that contains a key outside the namespace.
OUTSIDE: Final = fixed_error(Code.INTERNAL, "dualmode: the member returned a key outside the namespace")


class KeySpace:
    """The keys that start with a non-empty prefix."""

    __slots__ = ("_end", "_length", "_prefix")

    def __init__(self, prefix: bytes) -> None:
        assert prefix, "the prefix is not empty"
        self._prefix = prefix
        self._length = len(prefix)
        self._end = prefix_end(prefix)

    def key_at_member(self, key: bytes) -> bytes:
        """Return a client's key with the prefix added."""
        return self._prefix + key

    def end_at_member(self, range_end: bytes) -> bytes:
        """Return a client's `range_end` as the members need it. An empty one, which means a single key, stays empty."""
        if range_end == TO_THE_END:
            return self._end
        return self._prefix + range_end if range_end else b""

    def key_for_client(self, key: bytes) -> bytes:
        """Return a member's key without the prefix. Raises `RpcError` if it is outside the namespace."""
        if not key.startswith(self._prefix):
            raise OUTSIDE
        return key[self._length :]

    def has(self, key: bytes) -> bool:
        """Return whether a member's key is inside the namespace."""
        return key.startswith(self._prefix)

    def interval_for_client(self, key: bytes, range_end: bytes) -> tuple[bytes, bytes] | None:
        """Return a member's range as the client sees it.

        Returns None if the range extends outside the namespace, or if its end would have another meaning without the
        prefix.
        """
        if not self.has(key):
            return None
        own_key = key[self._length :]
        if not range_end:
            return own_key, b""
        if range_end == self._end:
            return own_key, TO_THE_END
        own_end = range_end[self._length :]
        if not self.has(range_end) or own_end in (b"", TO_THE_END):
            return None
        return own_key, own_end
