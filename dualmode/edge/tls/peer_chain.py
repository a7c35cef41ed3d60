"""What a connection keeps of its peer's certificates, to check later whether they are still trusted."""

from __future__ import annotations

from hashlib import sha256
from typing import Final

from dualmode.errors import PeerError
from dualmode.runtime.frozen import frozen

#: A certificate's issuer, in a normalized form, and its serial number.
CertificateId = tuple[str, int]
#: As many as the sessions that OpenSSL keeps.
_MAX_CHAINS: Final = 20 * 1024


@frozen
class PeerChain:
    """The properties of a peer's certificate chain that can make it invalid after the handshake."""

    #: The peer's own certificate comes first.
    certificates: tuple[CertificateId, ...]
    #: The earliest expiry time in the chain, in Unix seconds.
    expires_at: float
    #: The `ca_identity` of each verified certificate. Any of them may be the one in the CA file.
    signers: frozenset[bytes] = frozenset()


class VerifiedChains:
    """The chain that a server last verified for each client certificate. A resumed session no longer has it."""

    def __init__(self) -> None:
        self._chains: dict[bytes, PeerChain] = {}

    def add(self, certificate: bytes, chain: PeerChain) -> None:
        """Record the chain of a certificate in DER form, and forget the oldest one beyond the limit."""
        key = sha256(certificate).digest()
        self._chains.pop(key, None)
        self._chains[key] = chain
        if len(self._chains) > _MAX_CHAINS:
            del self._chains[next(iter(self._chains))]

    def of(self, certificate: bytes) -> PeerChain:
        """Return the chain of a certificate in DER form. Raises PeerError if none is recorded."""
        chain = self._chains.get(sha256(certificate).digest())
        if chain is None:
            raise PeerError("TLS: the chain of the resumed session is unknown; connect with a new session")
        return chain
