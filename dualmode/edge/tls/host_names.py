"""The check that a server's certificate is for the host that was dialled, following the rules of Go's `crypto/x509`.

OpenSSL verifies the chain. Its own host name check is switched off, because it refuses names that etcd accepts and that
Kubernetes and Docker Compose produce: `*.SERVICE`, an underscore under a wildcard, and a trailing dot.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from typing import Any, Final, cast

from dualmode.edge.tls.name_matching import is_valid_for, normalized_address
from dualmode.edge.tls.peer_chain import PeerChain
from dualmode.edge.tls.trust import Trust
from dualmode.errors import PeerError

#: OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH.
_HOSTNAME_MISMATCH: Final = 62
_ADDRESS_MISMATCH: Final = 64
#: X509_V_ERR_CERT_UNTRUSTED.
_UNTRUSTED: Final = 27
#: A fatal bad_certificate alert in a plaintext record (RFC 8446 section 6).
_BAD_CERTIFICATE_ALERT: Final = b"\x15\x03\x03\x00\x02\x02\x2a"
#: The number of a certificate's names that an error lists.
_LISTED_NAMES: Final = 8


def alternative_names(certificate: Mapping[str, Any], kind: str) -> list[str]:
    """Return the "DNS" or "IP Address" names of a certificate in the form of `getpeercert()`."""
    return [value for found, value in certificate.get("subjectAltName", ()) if found == kind]


def hosts_of(certificate: Mapping[str, Any]) -> tuple[list[str], list[str]]:
    """Return the names and the addresses. As in OpenSSL, and unlike in Go, the common name counts without DNS names."""
    names = alternative_names(certificate, "DNS") or [
        value for part in certificate.get("subject", ()) for field, value in part if field == "commonName"
    ]
    return names, alternative_names(certificate, "IP Address")


def is_for(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether a certificate in the form of `getpeercert()` is valid for `host`."""
    return is_valid_for(host, *hosts_of(certificate))


def check_host(certificate: Mapping[str, Any], host: str) -> None:
    """Raise `ssl.SSLCertVerificationError` unless a certificate in the form of `getpeercert()` is valid for `host`."""
    if is_for(certificate, host):
        return
    names, addresses = hosts_of(certificate)
    kind, code = ("IP address", _ADDRESS_MISMATCH) if normalized_address(host) else ("Hostname", _HOSTNAME_MISMATCH)
    listed = ", ".join([*names, *addresses][:_LISTED_NAMES]) or "no host"
    raise _verification_error(code, f"{kind} mismatch, certificate is not valid for {host!r} but for {listed}")


def _verification_error(code: int, message: str) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(
        ssl.SSL_ERROR_SSL, f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {message}"
    )
    error.library, error.reason = "SSL", "CERTIFICATE_VERIFY_FAILED"
    error.verify_code, error.verify_message = code, message
    return error


class _CheckedObject(ssl.SSLObject):
    #: The dialled name's trailing dot, if any, which `server_hostname` lacks.
    suffix = ""
    outgoing: ssl.MemoryBIO
    _sslobj: Any
    #: What the server's chain has last been checked against.
    trust = Trust()
    _is_verified = False

    def check_trust(self) -> None:
        """Raise `ssl.SSLCertVerificationError` if the files no longer trust the server that was verified."""
        current_trust = cast(ClientContext, self.context).current_trust
        if self._is_verified and current_trust is not None and (trust := current_trust()) != self.trust:
            try:
                trust.check(self.trust, self._chain, "server")
            except PeerError as error:
                raise _verification_error(_UNTRUSTED, str(error).removeprefix("TLS: ")) from None
            self.trust = trust

    def _chain(self) -> PeerChain:
        from dualmode.edge.tls.revocation import read_chain  # slow to import

        return read_chain(self._sslobj.get_verified_chain(), self._sslobj.get_unverified_chain())

    # httpx reads and writes through these two. `TlsSession` bypasses them, so its owner checks periodically.

    def read(self, len: int = 1024, buffer: Any = None) -> bytes:  # noqa: A002
        self.check_trust()
        return super().read(len, buffer)

    def write(self, data: Any) -> int:
        self.check_trust()
        return super().write(data)

    def do_handshake(self) -> None:
        if self.context.verify_mode == ssl.CERT_NONE:
            super().do_handshake()
            return
        try:
            super().do_handshake()
        except ssl.SSLWantReadError:
            # In TLS 1.2 the server finishes first, so it must be refused before the client's last messages leave.
            if chain := self._sslobj.get_verified_chain():
                self._check_server(chain[0].get_info())
            raise
        self._check_server(self.getpeercert() or {})

    def _check_server(self, certificate: Mapping[str, Any]) -> None:
        """Check the name and the revocation list. A failure replaces the unsent messages with an alert."""
        self._is_verified = True
        try:
            check_host(certificate, (self.server_hostname or "") + self.suffix)
            self.check_trust()
        except ssl.SSLCertVerificationError:
            self.outgoing.read()
            self.outgoing.write(_BAD_CERTIFICATE_ALERT)
            raise


class _CheckedSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        if self.context.verify_mode != ssl.CERT_NONE:
            check_host(self.getpeercert() or {}, self.server_hostname or "")


class ClientContext(ssl.SSLContext):
    """A client's context that applies `check_host` at the end of `do_handshake`, also when httpx uses it."""

    sslobject_class = _CheckedObject
    sslsocket_class = _CheckedSocket
    #: The CA bundle that this context has loaded, and a function that returns what the files trust by now.
    bundle = b""
    current_trust: Callable[[], Trust] | None = None

    def __init__(self, protocol: int) -> None:
        self.check_hostname = False

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Create a connection. A trailing dot is left out of the server name, because Go's servers refuse it."""
        name = server_hostname.decode("ascii") if isinstance(server_hostname, bytes) else server_hostname
        if name and ":" in name:
            name = name.partition("%")[0]  # With its zone, an IPv6 address would be sent as a host name.
        connection = super().wrap_bio(incoming, outgoing, server_side, name and name.removesuffix("."), session)
        checked = cast(_CheckedObject, connection)
        checked.outgoing, checked.suffix = outgoing, "." if name and name.endswith(".") else ""
        checked.trust = Trust(self.bundle)
        return connection
