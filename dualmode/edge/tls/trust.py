"""What the TLS files trust at one moment, and whether a connection that was verified earlier still satisfies it.

Both ends of a connection use this, so that a change of the files ends the access that a new handshake would refuse.
Expiry is not checked here: closing a connection for it would only bring an outage forward.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from dualmode.errors import TlsError

if TYPE_CHECKING:
    from dualmode.edge.tls.peer_chain import PeerChain
    from dualmode.edge.tls.revocation import RevocationList


class Trust(NamedTuple):
    """The contents of the CA file, which are empty without one, and the revocation list."""

    bundle: bytes = b""
    revoked: RevocationList | None = None

    def check(self, earlier: Trust, chain: Callable[[], PeerChain], whose: str) -> None:
        """Raise TlsError unless a `chain` that has satisfied `earlier` satisfies this too.

        Reading a chain is slow, so that is done only if something was taken away. `whose` is "client" or "server".
        """
        if self.revoked and self.revoked is not earlier.revoked:
            for position, certificate in enumerate(chain().certificates):
                if certificate in self.revoked:
                    which = f"a CA certificate in the {whose}'s chain" if position else f"the {whose}'s certificate"
                    raise TlsError(f"TLS: {which} is revoked (serial number {certificate[1]:x})")
        if self.bundle != earlier.bundle:
            from dualmode.edge.tls.revocation import ca_identities  # slow to import

            trusted = ca_identities(self.bundle)
            if not ca_identities(earlier.bundle) <= trusted and trusted.isdisjoint(chain().signers):
                raise TlsError(f"TLS: the CA of the {whose}'s certificate is no longer in the CA file")
