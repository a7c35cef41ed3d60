"""A server with a CA hierarchy and a revocation list, and handshakes with it in memory."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError
from tests.edge.tls.shapes import IS_CA, Issued, issue

ROOT = issue("root", None, IS_CA)
ISSUING = issue("issuing ca", ROOT, IS_CA, serial_number=1000)


def crl(ca: Issued, *numbers: int, is_indirect: bool = False) -> bytes:
    now = datetime.now(UTC)
    entries = [x509.RevokedCertificateBuilder(number, now).build() for number in numbers]
    builder = x509.CertificateRevocationListBuilder(ca.certificate.subject, now, now, [], entries)
    if is_indirect:
        builder = builder.add_extension(
            x509.IssuingDistributionPoint(None, None, False, False, None, True, False), True
        )
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


class TlsServerFiles:
    """A server's TLS files, and clients that connect to it in memory."""

    def __init__(self, directory: Path, revoked: bytes, *trusted: Issued, **options: Any) -> None:
        self.directory = directory
        server = issue("server", ISSUING)
        self.reports: list[str] = []
        files = {
            "cert_file": server.pem + ISSUING.pem,
            "key_file": server.key_pem,
            "trusted_ca_file": b"".join(ca.pem for ca in (ROOT, ISSUING, *trusted)),
            "crl_file": revoked,
        }
        paths = {name: self.write(name, data) for name, data in files.items()}
        self.tls = ServerTls(TlsOptions(**paths, **options), self.reports.append)

    def write(self, name: str, data: bytes) -> str:
        (self.directory / name).write_bytes(data)
        return str(self.directory / name)

    def accept(self, *chain: Issued, now: float = 0.0) -> TlsSession:
        """Connect with a certificate chain, and return the server's session. Raises PeerError if it refuses that."""
        file = self.write("client", chain[0].key_pem + b"".join(one.pem for one in chain))
        client = ClientTls(ClientTlsOptions(cert_file=file, insecure_skip_verify=True)).session(now, "server")
        server = self.tls.session(now)
        handshake(client, server)
        self.tls.check_client(server, now)
        return server

    def refusal(self, *chain: Issued, now: float = 0.0) -> str:
        """Connect with a certificate chain, and return why the server refuses it, or "" if it does not."""
        try:
            server = self.accept(*chain, now=now)
            self.tls.check_open_session(server, now, checks_expiry=True)
            assert server.common_name
        except PeerError as error:
            return str(error)
        return ""


def handshake(client: TlsSession, server: TlsSession) -> None:
    client.start()
    for _ in range(3):
        for sender, receiver in ((client, server), (server, client)):
            if data := sender.take_output():
                receiver.receive(data)
