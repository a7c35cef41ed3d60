"""The certificates that clients have connected with, which show who still depends on an old one."""

from __future__ import annotations

from typing import Final

#: Each takes about 1 KB. Only certificates from a trusted CA are recorded.
_MAX_CERTIFICATES: Final = 1000


class SeenClients:
    """When each of the most recent certificates was last used for a handshake."""

    def __init__(self) -> None:
        #: Unix times by the certificate in DER form, the least recent first.
        self.seen_at: dict[bytes, float] = {}

    def add(self, certificate: bytes | None, now: float) -> None:
        """Record a handshake, and forget the least recent certificate beyond the limit."""
        if certificate:
            self.seen_at.pop(certificate, None)
            self.seen_at[certificate] = now
            if len(self.seen_at) > _MAX_CERTIFICATES:
                del self.seen_at[next(iter(self.seen_at))]
