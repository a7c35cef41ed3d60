"""Decides: the answers to keep-alives, put together once for as long as nothing in them changes.

Clients ask the same, byte for byte, for as long as they hold a lease, and are told the same until the store has another
revision. So an answer is kept beside its request, framed.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.rpc.grpc.framing import prefix
from dualmode.runtime.varints import varint


class KeepAliveAnswer:
    """What one request asks for, and what it was told last."""

    __slots__ = ("_id", "framed", "header_field", "lease_id", "ttl_seconds")

    def __init__(self, lease_id: int, id_varint: bytes) -> None:
        self.lease_id = lease_id
        self._id = id_varint
        #: What `framed` says; 0 before the first answer.
        self.ttl_seconds = 0
        self.header_field = b""
        self.framed = b""

    def make(self, header_field: bytes, ttl_seconds: int) -> None:
        """Writes it anew: with this header (field 1, tag and length included), and the time the lease has."""
        self.header_field = header_field
        self.ttl_seconds = ttl_seconds
        message = b"%b\x10%b\x18%b" % (header_field, self._id, varint(ttl_seconds))
        self.framed = prefix(len(message)) + message


#: For whatever is not the request of a lease: no lease has the id 0.
_NONE: Final = KeepAliveAnswer(0, b"")


class KeepAliveAnswers:
    """By request, the last so many. Owned by the lease service."""

    __slots__ = ("_known", "_most")

    def __init__(self, most: int = limits.REMEMBERED_KEEP_ALIVES) -> None:
        self._most = most
        self._known: dict[bytes, KeepAliveAnswer] = {}

    def to(self, request: bytes) -> KeepAliveAnswer:
        """The answer to a request that is nothing but the id of a lease, as clients write it; to any other, that of
        lease 0, which does not exist."""
        answer = self._known.get(request)
        return self._read(request) if answer is None else answer

    def _read(self, request: bytes) -> KeepAliveAnswer:
        try:
            lease_id = int(etcdserverpb.LeaseKeepAliveRequest.FromString(request).ID)
        except DecodeError:
            return _NONE
        id_varint = varint(lease_id)
        return KeepAliveAnswer(lease_id, id_varint) if request == b"\x08" + id_varint else _NONE

    def remember(self, request: bytes, answer: KeepAliveAnswer) -> None:
        """The lease is there: more requests of the kind will come."""
        if len(self._known) >= self._most:
            self._known.clear()
        self._known[request] = answer
