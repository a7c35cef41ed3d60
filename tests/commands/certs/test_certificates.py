"""The contents of generated certificates, and their acceptance by strict verifiers."""

from __future__ import annotations

import contextlib
import datetime
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.verification import PolicyBuilder, Store

from dualmode.commands.certs.certificates import CLIENT, SERVER, Pair, describe, issue, load_pair, make_ca
from dualmode.commands.certs.hosts import general_name

NOW = datetime.datetime(2026, 11, 24, 6, 0, tzinfo=datetime.UTC)


@pytest.fixture(scope="module")
def ca() -> Pair:
    return make_ca(NOW, 365)


@pytest.fixture(scope="module")
def server(ca: Pair) -> Pair:
    return issue(ca, "server", ["localhost", "127.0.0.1", "::1", "localhost"], SERVER, NOW, 30)


def _policy(ca: Pair) -> PolicyBuilder:
    return PolicyBuilder().store(Store([ca.certificate])).time(NOW)


def test_a_server_is_verified_by_its_hosts(ca: Pair, server: Pair) -> None:
    for host in ("localhost", "127.0.0.1", "::1"):
        verifier = _policy(ca).build_server_verifier(general_name(host))
        assert verifier.verify(server.certificate, []) == [server.certificate, ca.certificate]


def test_a_client_is_verified_by_its_ca(ca: Pair) -> None:
    certificate = issue(ca, "alice", ["alice.example"], CLIENT, NOW, 30).certificate
    names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    assert [name.value for name in names] == ["alice"]
    assert _policy(ca).build_client_verifier().verify(certificate, []).chain[0] == certificate


def test_a_client_without_hosts_has_no_san_extension(ca: Pair) -> None:
    certificate = issue(ca, "root", [], CLIENT, NOW, 30).certificate
    with pytest.raises(x509.ExtensionNotFound):
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    certificate.verify_directly_issued_by(ca.certificate)


def test_a_strict_openssl_handshake_succeeds(ca: Pair, server: Pair, tmp_path: Path) -> None:
    client = issue(ca, "alice", [], CLIENT, NOW, 3650)
    pairs = {"ca": ca, "server": server, "client": client}
    for name, pair in pairs.items():
        (tmp_path / name).write_bytes(pair.certificate_pem + pair.key_pem)
    contexts = {"client": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "server": ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)}
    for name, context in contexts.items():
        context.load_verify_locations(tmp_path / "ca")
        context.load_cert_chain(tmp_path / name)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT | 0x200000  # X509_V_FLAG_NO_CHECK_TIME: NOW is not now
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        contexts["client"].wrap_bio(to_client, to_server, server_hostname="127.0.0.1"),
        contexts["server"].wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(4):
        for end in ends:
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    peer_certificate = ends[1].getpeercert()
    assert peer_certificate is not None
    assert (("commonName", "alice"),) in peer_certificate["subject"]


def test_a_certificate_is_valid_from_five_minutes_ago_for_the_given_days(server: Pair) -> None:
    """The `server` certificate was issued at `NOW` for 30 days."""
    assert server.certificate.not_valid_before_utc == NOW - datetime.timedelta(minutes=5)
    assert server.certificate.not_valid_after_utc == NOW + datetime.timedelta(days=30)


def test_names_that_x509_cannot_hold_are_refused(ca: Pair) -> None:
    """A common name is limited to 64 characters, and a DNS name to ASCII."""
    with pytest.raises(ValueError, match=r"."):
        issue(ca, "a" * 65, [], CLIENT, NOW, 1)
    with pytest.raises(ValueError, match=r"."):
        issue(ca, "a", ["b\u00fccher.example"], SERVER, NOW, 1)


def test_a_key_pair_round_trips(server: Pair) -> None:
    loaded = load_pair(server.certificate_pem, server.key_pem)
    assert loaded.certificate == server.certificate
    assert loaded.key.private_numbers() == server.key.private_numbers()


def test_invalid_key_pairs_are_refused(ca: Pair, server: Pair) -> None:
    other = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    for key_pem in (ca.key_pem, other):
        with pytest.raises(ValueError, match="the key does not belong to the certificate"):
            load_pair(server.certificate_pem, key_pem)
    with pytest.raises(ValueError, match=r"."):
        load_pair(b"nonsense", server.key_pem)


def test_the_description_lists_names_validity_and_usage(ca: Pair, server: Pair) -> None:
    rows = dict(describe(server.certificate, NOW))
    assert rows["subject"] == "CN=server,O=dualmode development"
    assert rows["issuer"] == ca.certificate.subject.rfc4514_string()
    assert rows["valid"] == "2026-11-24 to 2026-12-24"
    assert rows["hosts"] == "localhost, 127.0.0.1, ::1"
    assert rows["for"] == "serverAuth, clientAuth"
    assert "authority" not in rows
    assert dict(describe(ca.certificate, NOW))["authority"] == "yes"


@pytest.mark.parametrize("days", [-1, 31])
def test_the_description_flags_a_certificate_outside_its_validity_period(days: int, server: Pair) -> None:
    """The `server` certificate was issued at `NOW` for 30 days."""
    rows = dict(describe(server.certificate, NOW + datetime.timedelta(days=days)))
    assert rows["valid"].endswith("(not currently valid)")
