"""Tell a client's certificate from a member's, where one CA signs both.

A member is also a server, so its certificate normally names a host and allows server authentication. Import this module
only when it is needed, because `cryptography` is slow to import.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from dualmode.edge.tls.certificates import PARSE_ERRORS, read_certificates
from dualmode.edge.tls.reloaded_files import read_file
from dualmode.edge.tls.revocation import normalized_name
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError, StartError


def refuse_client(session: TlsSession, clients_ca_file: str, own_cert_file: str) -> None:
    """Raise PeerError if a CA of the clients has issued the caller's certificate, and no server could use it.

    `own_cert_file` has the certificate with which this member calls its peers. What that lacks, theirs may lack too.
    """
    lacks = _lacks(read_certificates(ssl.DER_cert_to_PEM_cert(session.peer_certificate() or b"").encode()))
    if not lacks:
        return
    try:
        lacks -= _lacks(read_certificates(read_file(own_cert_file)))
        authorities = {normalized_name(one.subject) for one in read_certificates(read_file(clients_ca_file))}
    except StartError as error:
        raise PeerError(f"TLS: cannot tell whether the caller is a member: {error}") from None
    # An issuer that cannot be read is empty. Names count rather than keys, which can only refuse more.
    if lacks and any(not issuer or issuer in authorities for issuer, _ in session.peer_chain().certificates):
        raise PeerError(
            f"TLS: the certificate of {session.common_name!r} is a client's: it has {' and '.join(sorted(lacks))}. If "
            "it is a member's, list the common names of all members in --peer-cert-allowed-cn"
        )


def _lacks(chain: list[x509.Certificate]) -> set[str]:
    """Return what the first certificate lacks to be a server's. One that cannot be read lacks a host name."""
    lacks = {"no host name or address"}
    with suppress(IndexError, *PARSE_ERRORS):
        for value in (extension.value for extension in chain[0].extensions):
            if isinstance(value, x509.SubjectAlternativeName):
                if any(isinstance(name, x509.DNSName | x509.IPAddress) for name in value):
                    lacks.discard("no host name or address")
            elif isinstance(value, x509.ExtendedKeyUsage) and ExtendedKeyUsageOID.SERVER_AUTH not in value:
                lacks.add("no serverAuth usage")
    return lacks
