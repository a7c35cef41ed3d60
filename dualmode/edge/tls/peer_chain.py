"""What a connection keeps of its peer's certificates, to check them for expiry and revocation."""

from __future__ import annotations

from dualmode.runtime.frozen import frozen

#: A certificate's issuer, in a normalized form, and its serial number.
CertificateId = tuple[str, int]


@frozen
class PeerChain:
    """The properties of a peer's certificate chain that can make it invalid after the handshake."""

    #: The peer's own certificate comes first.
    certificates: tuple[CertificateId, ...]
    #: The earliest expiry time in the chain, in Unix seconds.
    expires_at: float
