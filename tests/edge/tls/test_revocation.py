"""Revocation lists, unusual certificates, and reloading damaged files."""

from __future__ import annotations

import math
import re
import ssl
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtensionOID

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError
from dualmode.runtime import reloading
from tests.edge.tls.server_files import ISSUING, ROOT, TlsServerFiles, crl, handshake
from tests.edge.tls.shapes import IS_CA, issue

#: An alternative name that `ssl` cannot decode: an e-mail address in Latin-1.
LATIN_1 = x509.UnrecognizedExtension(ExtensionOID.SUBJECT_ALTERNATIVE_NAME, b"\x30\x07\x81\x05j\xfc@a.")
#: One that `cryptography` cannot decode: an EDI party name.
EDI_PARTY = x509.UnrecognizedExtension(ExtensionOID.SUBJECT_ALTERNATIVE_NAME, b"\x30\x07\xa5\x05\xa1\x03\x0c\x01a")
ALICE, BOB = issue("alice", ISSUING, serial_number=1000), issue("bob", ISSUING, serial_number=1001)


def test_an_open_connection_outlives_its_certificates_expiry_unless_that_is_checked(tmp_path: Path) -> None:
    files = TlsServerFiles(tmp_path, crl(ISSUING, 1001))
    tls = ServerTls(files.tls.settings, print, wall_clock=lambda: math.inf)
    options = ClientTlsOptions(cert_file=files.write("client", ALICE.key_pem + ALICE.pem), insecure_skip_verify=True)
    session = tls.session(0.0)
    handshake(ClientTls(options).session(0.0, "server"), session)
    tls.check_open_session(session, 0.0, checks_expiry=False)
    with pytest.raises(PeerError, match="expired"):
        tls.check_open_session(session, 0.0, checks_expiry=True)


@pytest.mark.parametrize(
    ("revoked", "alice", "bob"),
    [
        (crl(ISSUING, 1000), "client's certificate is revoked", "^$"),
        (crl(ROOT, 1001), "^$", "^$"),
        (crl(ROOT, 1000), "CA certificate", "CA certificate"),
        (crl(ROOT, 7) + crl(ISSUING, 1001), "^$", "client's certificate is revoked"),
        (crl(issue("Issuing  CA", None), 1001), "^$", "client's certificate is revoked"),
        (crl(ROOT, 1001, is_indirect=True), "^$", "client's certificate is revoked"),
    ],
    ids=["leaf", "other issuer", "intermediate", "two lists", "other spelling", "indirect"],
)
def test_a_revocation_list_applies_to_the_certificates_of_its_issuer(
    tmp_path: Path, revoked: bytes, alice: str, bob: str
) -> None:
    """`alice` and `bob` match each client's refusal. Alice and her CA have serial number 1000, and Bob has 1001."""
    server_files = TlsServerFiles(tmp_path, revoked)
    assert re.search(alice, server_files.refusal(ALICE, ISSUING))
    assert re.search(bob, server_files.refusal(BOB))


@pytest.mark.parametrize("name", [LATIN_1, EDI_PARTY], ids=["Latin-1", "EDI party"])
def test_revocation_works_with_a_ca_whose_alternative_name_cannot_be_decoded(
    tmp_path: Path, name: x509.ExtensionType
) -> None:
    """`crl(ca, n)` revokes serial number n, and Alice has 1000. `refusal` returns "" for an accepted client."""
    unusual = issue("old", None, IS_CA, name)
    server_files = TlsServerFiles(tmp_path, crl(ISSUING, 1000) + crl(unusual, 5), unusual)
    assert server_files.refusal(BOB, unusual) == ""
    assert "revoked" in server_files.refusal(ALICE, unusual)
    assert server_files.refusal(issue("carol", unusual, serial_number=4)) == ""
    assert "revoked" in server_files.refusal(issue("dave", unusual, serial_number=5))


def test_a_client_certificate_that_cannot_be_decoded_is_refused(tmp_path: Path) -> None:
    """LATIN_1 and EDI_PARTY are alternative names that `ssl` and `cryptography`, respectively, cannot decode."""
    assert "cannot be decoded" in TlsServerFiles(tmp_path, crl(ROOT)).refusal(issue("carol", ISSUING, LATIN_1))
    server_files = TlsServerFiles(tmp_path, crl(ROOT), allowed_hostnames=("a",))
    for name in (LATIN_1, EDI_PARTY):
        assert "none of the allowed hostnames" in server_files.refusal(issue("carol", ISSUING, name))


def test_an_unparsable_extra_certificate_in_the_clients_chain_is_ignored(tmp_path: Path) -> None:
    """The extra certificate claims X.509 version 9. Bob is still accepted (""), and the revoked Alice is not."""
    der = issue("old", None, LATIN_1).certificate.public_bytes(serialization.Encoding.DER)
    version_9 = ssl.DER_cert_to_PEM_cert(der.replace(b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x08", 1))
    unreadable: Any = SimpleNamespace(pem=version_9.encode())
    server_files = TlsServerFiles(tmp_path, crl(ISSUING, 1000))
    assert server_files.refusal(BOB, unreadable) == ""
    assert "revoked" in server_files.refusal(ALICE, unreadable)


def with_version_9(pem: bytes) -> bytes:
    der = x509.load_pem_x509_crl(pem).public_bytes(serialization.Encoding.DER)
    return der.replace(b"\x02\x01\x01", b"\x02\x01\x09", 1)


DAMAGE: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda data: b"",
    "last block cut short": lambda data: data[:-100],
    "last block garbled": lambda data: data[:-200] + b"!" + data[-150:],
}


@pytest.mark.parametrize("file", ["cert_file", "key_file", "trusted_ca_file", "crl_file"])
@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_file_leaves_the_previous_one_in_use(tmp_path: Path, file: str, damage: str) -> None:
    """The original files revoke Alice (serial number 1000) and accept Bob, for whom `refusal` returns ""."""
    server_files = TlsServerFiles(tmp_path, crl(ROOT, 7) + crl(ISSUING, 1000))
    server_files.write(file, DAMAGE[damage]((tmp_path / file).read_bytes()))
    assert (server_files.refusal(BOB, now=1.0), "revoked" in server_files.refusal(ALICE, now=2.0)) == ("", True)
    (report,) = server_files.reports
    assert "still using the previous ones" in report


def test_a_revocation_list_of_an_unknown_version_leaves_the_previous_one_in_use(tmp_path: Path) -> None:
    """The first list revokes Alice (serial number 1000). Its empty replacement is invalid, and is ignored."""
    server_files = TlsServerFiles(tmp_path, crl(ISSUING, 1000))
    server_files.write("crl_file", with_version_9(crl(ISSUING)))
    assert "revoked" in server_files.refusal(ALICE, now=1.0)


def test_a_damaged_certificate_does_not_delay_a_revocation(tmp_path: Path) -> None:
    """A new CRL that revokes Alice (serial number 1000) is loaded although the server's certificate file is empty."""
    server_files = TlsServerFiles(tmp_path, crl(ISSUING))
    server_files.write("cert_file", b"")
    server_files.write("crl_file", crl(ISSUING, 1000))
    assert "revoked" in server_files.refusal(ALICE, now=1.0)


def test_an_explicit_reload_applies_a_new_revocation_list_immediately(tmp_path: Path) -> None:
    """The new list revokes Alice (serial number 1000). No time passes, so only `reload_all` can have loaded it."""
    server_files = TlsServerFiles(tmp_path, crl(ISSUING))
    assert server_files.refusal(ALICE) == ""
    server_files.write("crl_file", crl(ISSUING, 1000))
    reloading.reload_all()
    assert "revoked" in server_files.refusal(ALICE)


@pytest.mark.parametrize("is_certificate_damaged", [False, True])
def test_resumed_sessions_end_with_a_ca_that_the_client_never_sent(
    tmp_path: Path, is_certificate_damaged: bool
) -> None:
    server_files = TlsServerFiles(tmp_path, crl(ROOT))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(server_files.write("client", BOB.key_pem + BOB.pem))
    client, first = TlsSession(context, server_side=False), server_files.tls.session(0.0)
    handshake(client, first)

    def resume(now: float) -> TlsSession:
        again, resumed = TlsSession(context, server_side=False), server_files.tls.session(now)
        again._tls.session = client._tls.session
        handshake(again, resumed)
        assert resumed.is_resumed
        server_files.tls.check_client(resumed, now)
        return resumed

    still_open = resume(0.0)
    assert still_open.peer_chain() == first.peer_chain()
    server_files.write("crl_file", crl(ROOT, 1000))
    if is_certificate_damaged:
        server_files.write("cert_file", b"")
    with pytest.raises(PeerError, match=r"CA certificate .* is revoked"):
        resume(5.0)
    with pytest.raises(PeerError, match=r"CA certificate .* is revoked"):
        server_files.tls.check_open_session(still_open, 5.0, checks_expiry=False)
