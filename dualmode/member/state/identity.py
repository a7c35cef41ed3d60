"""Member, cluster and request IDs, computed as etcd computes them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

_MASK_63: Final = (1 << 63) - 1
_MASK_64: Final = (1 << 64) - 1


def _first_eight_bytes(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")


def member_id(peer_urls: Iterable[str], cluster_token: str, unix_seconds: int | None = None) -> int:
    """Return a member's ID, like etcd's `membership.NewMember`.

    It is a hash of the peer URLs and the cluster token. For a member that is added later, it includes the time.
    """
    text = "".join(sorted(peer_urls)) + cluster_token
    if unix_seconds is not None:
        text += str(unix_seconds)
    return _first_eight_bytes(text.encode())


def cluster_id(member_ids: Sequence[int]) -> int:
    """Return a cluster's ID, which is a hash of its initial members' IDs."""
    return _first_eight_bytes(b"".join(member_id.to_bytes(8, "big") for member_id in sorted(member_ids)))


class RequestIds:
    """A generator of request IDs that are unique across members and restarts, like etcd's `idutil`.

    Bits 63..48 are the low bits of the member ID, bits 47..8 the start time in milliseconds, and bits 7..0 a counter
    that carries into the time.
    """

    __slots__ = ("_next",)

    def __init__(self, member: int, unix_milliseconds: int) -> None:
        self._next = ((member & 0xFFFF) << 48) | ((unix_milliseconds & ((1 << 40) - 1)) << 8)

    def next(self) -> int:
        """Return a new request ID."""
        self._next = (self._next + 1) & _MASK_64
        return self._next

    def next_lease(self) -> int:
        """Return a new lease ID, which is not negative as an int64."""
        return self.next() & _MASK_63
