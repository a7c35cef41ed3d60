"""TLS contexts and sessions, with both ends in memory."""

import contextlib
import dataclasses
import datetime
import mmap
import os
import ssl
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.certificates import is_for_any
from dualmode.edge.tls.ciphers import OPENSSL_NAMES, openssl_ciphers, tls_version
from dualmode.edge.tls.revocation import RevocationList
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError, StartError
from tests.edge import certificates
from tests.edge.certificates import Certificates
from tests.edge.tls.sessions import exchange


def server_settings(certs: Certificates, **more: object) -> TlsOptions:
    return dataclasses.replace(TlsOptions(certs.cert, certs.key), **more)  # type: ignore[arg-type]


def client_settings(certs: Certificates, **more: object) -> ClientTlsOptions:
    return dataclasses.replace(ClientTlsOptions(certs.ca), **more)  # type: ignore[arg-type]


def session_pair(
    certs: Certificates, server: TlsOptions | None = None, client: ClientTlsOptions | None = None
) -> tuple[TlsSession, TlsSession]:
    """Return a client and a server session before the handshake."""
    server_tls = ServerTls(server or server_settings(certs), print)
    client_tls = ClientTls(client or client_settings(certs))
    return client_tls.session(0.0, "127.0.0.1"), server_tls.session(0.0)


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1000, 1 << 20])
def test_data_is_exchanged_with_any_chunk_size(certs: Certificates, chunk_bytes: int) -> None:
    """`exchange` moves bytes between the sessions, and returns the plaintext that (client, server) received."""
    client, server = session_pair(certs)
    client.start()
    client.send(b"early")  # waits for the handshake
    received = exchange(client, server, chunk_bytes)
    assert received == (b"", b"early")
    assert client.is_established
    assert server.is_established
    client.send(b"question" * 1000)
    server.send(b"answer" * 10_000)
    server.send(b"")
    assert exchange(client, server, chunk_bytes) == (b"answer" * 10_000, b"question" * 1000)


def test_h2_is_chosen_and_a_client_without_alpn_gets_none(certs: Certificates) -> None:
    client, server = session_pair(certs)
    client.start()
    exchange(client, server)
    assert (client.alpn, server.alpn) == ("h2", "h2")

    for offered, chosen in (([], None), (["http/1.1"], "http/1.1"), (["spdy/1"], None)):
        context = ssl.create_default_context(cafile=certs.ca)
        if offered:
            context.set_alpn_protocols(offered)
        client = TlsSession(context, server_side=False, server_hostname="localhost")
        _, server = session_pair(certs)
        client.start()
        exchange(client, server)
        assert server.alpn == chosen


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="needs /proc")
def test_a_session_does_not_keep_the_memory_of_its_largest_input(certs):
    def resident_bytes():
        return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE

    servers, data, before_bytes = [], bytes(4 << 20), resident_bytes()
    for _ in range(40):
        client, server = session_pair(certs)
        client.start()
        client.send(data)
        assert exchange(client, server, len(data)) == (b"", data)
        servers.append(server)
    assert resident_bytes() - before_bytes < len(servers) * len(data) / 2


def test_close_notify_and_truncation_both_count_as_eof(certs: Certificates) -> None:
    client, server = session_pair(certs)
    server.close()  # sends nothing before the handshake
    assert server.take_output() == b""
    client.start()
    exchange(client, server)
    client.send(b"last")
    client.close()
    assert exchange(client, server) == (b"", b"last")
    assert server.is_closed_by_peer

    client, server = session_pair(certs)
    client.start()
    exchange(client, server)
    assert server.receive(b"") == b""  # TCP EOF without close_notify
    assert server.is_closed_by_peer


def test_garbage_raises_a_peer_error_and_sends_an_alert(certs: Certificates) -> None:
    _, server = session_pair(certs)
    with pytest.raises(PeerError, match="TLS handshake"):
        server.receive(b"\x16\x03\x01\x00\x05hello")
    assert server.take_output()[:1] == b"\x15"  # the record type of a TLS alert

    client, server = session_pair(certs)
    client.start()
    exchange(client, server)
    with pytest.raises(PeerError, match="TLS: "):
        server.receive(b"\x17\x03\x03\x00\x20" + bytes(32))
    with pytest.raises(PeerError, match="TLS handshake"):
        session_pair(certs)[1].receive(b"")


def test_an_untrusted_server_is_refused(certs: Certificates, tmp_path: Path) -> None:
    other = certificates.make(tmp_path)
    client, server = session_pair(certs, client=client_settings(other))
    client.start()
    with pytest.raises(PeerError, match="certificate verify failed"):
        exchange(client, server)
    client, server = session_pair(certs, client=ClientTlsOptions(other.ca, insecure_skip_verify=True))
    client.start()
    exchange(client, server)
    assert client.is_established
    assert client.common_name is None  # nothing was verified


def test_a_refused_certificate_is_explained_at_both_ends(certs: Certificates, tmp_path: Path) -> None:
    client, server = session_pair(certs, client=client_settings(certificates.make(tmp_path)))
    client.start()
    server.receive(client.take_output())
    with pytest.raises(PeerError, match="no trusted CA signed it"):
        client.receive(server.take_output())
    with pytest.raises(PeerError, match="the peer does not trust the CA"):
        server.receive(client.take_output())


def test_a_server_certificate_for_another_host_name_is_refused(certs: Certificates) -> None:
    client, server = session_pair(certs, client=client_settings(certs, server_name="elsewhere.example.org"))
    client.start()
    with pytest.raises(PeerError, match="certificate verify failed"):
        exchange(client, server)


def test_a_verified_client_certificate_gives_its_common_name(certs: Certificates) -> None:
    with_certificate = client_settings(certs, cert_file=certs.client_cert, key_file=certs.client_key)
    client, server = session_pair(certs, server_settings(certs, trusted_ca_file=certs.ca), with_certificate)
    client.start()
    exchange(client, server)
    assert server.common_name == "alice"
    assert client.common_name == "server"
    # A certificate that the server did not request is not verified.
    client, server = session_pair(certs, client=with_certificate)
    client.start()
    exchange(client, server)
    assert server.common_name is None


def test_a_missing_or_untrusted_client_certificate_is_refused_when_one_is_required(
    certs: Certificates, tmp_path: Path
) -> None:
    requires_certificate = server_settings(certs, trusted_ca_file=certs.ca, client_cert_auth=True)
    client, server = session_pair(certs, requires_certificate)
    client.start()
    with pytest.raises(PeerError, match="peer did not return a certificate"):
        exchange(client, server)
    other = certificates.make(tmp_path)
    client, server = session_pair(
        certs, requires_certificate, client_settings(certs, cert_file=other.client_cert, key_file=other.client_key)
    )
    client.start()
    with pytest.raises(PeerError, match="certificate verify failed"):
        exchange(client, server)


@pytest.mark.parametrize("encoding", [serialization.Encoding.PEM, serialization.Encoding.DER])
def test_a_revoked_client_is_refused(certs: Certificates, tmp_path: Path, encoding: serialization.Encoding) -> None:
    """The client is accepted again after the CRL file is replaced by one that revokes a different certificate."""
    crl = tmp_path / "crl"
    crl.write_bytes(certificates.revocation_list(certs.authority, certs.client_cert).public_bytes(encoding))
    server_tls = ServerTls(server_settings(certs, trusted_ca_file=certs.ca, crl_file=str(crl)), print)
    client = ClientTls(client_settings(certs, cert_file=certs.client_cert, key_file=certs.client_key)).session(
        0.0, "localhost"
    )
    server = server_tls.session(0.0)
    client.start()
    exchange(client, server)
    with pytest.raises(PeerError, match="revoked"):
        server_tls.check_client(server, 0.0)
    crl.write_bytes(certificates.revocation_list(certs.authority, certs.cert).public_bytes(encoding))
    server_tls.check_client(server, 5.0)


def test_a_crl_also_applies_to_intermediate_cas(certs: Certificates, tmp_path: Path) -> None:
    issuing = certs.authority.create_child_ca()
    leaf = issuing.issue_cert("carol@example.org", common_name="carol")
    cert, key, intermediate, crl = (
        str(tmp_path / name) for name in ("carol.pem", "carol-key.pem", "issuing.pem", "crl")
    )
    certificates.write_pair(leaf, cert, key)
    issuing.cert_pem.write_to_path(intermediate)
    Path(crl).write_bytes(
        certificates.revocation_list(certs.authority, intermediate).public_bytes(serialization.Encoding.PEM)
    )
    server_tls = ServerTls(server_settings(certs, trusted_ca_file=certs.ca, crl_file=crl), print)
    client = ClientTls(client_settings(certs, cert_file=cert, key_file=key)).session(0.0, "localhost")
    server = server_tls.session(0.0)
    client.start()
    exchange(client, server)
    with pytest.raises(PeerError, match="a CA certificate in the client's chain is revoked"):
        server_tls.check_client(server, 0.0)


def test_a_file_may_contain_the_crls_of_several_cas(certs: Certificates, tmp_path: Path) -> None:
    """Two PEM CRLs with one entry each, separated by other text, give 2 revoked certificates."""
    lists = [
        certificates.revocation_list(certs.authority, file).public_bytes(serialization.Encoding.PEM)
        for file in (certs.cert, certs.client_cert)
    ]
    assert len(RevocationList(b"first\n" + b"second\n".join(lists))) == 2


def test_a_crl_alone_does_not_require_a_client_certificate(certs: Certificates, tmp_path: Path) -> None:
    crl = tmp_path / "crl"
    crl.write_bytes(
        certificates.revocation_list(certs.authority, certs.client_cert).public_bytes(serialization.Encoding.PEM)
    )
    server_tls = ServerTls(server_settings(certs, crl_file=str(crl)), print)
    client, server = ClientTls(client_settings(certs)).session(0.0, "localhost"), server_tls.session(0.0)
    client.start()
    exchange(client, server)
    server_tls.check_client(server, 0.0)


def test_trusting_the_intermediate_ca_is_enough(certs: Certificates, tmp_path: Path) -> None:
    """Neither end needs the root CA, as in Go."""
    issuing = certs.authority.create_child_ca()
    anchor, cert, key = (str(tmp_path / name) for name in ("issuing.pem", "leaf.pem", "leaf-key.pem"))
    issuing.cert_pem.write_to_path(anchor)
    certificates.write_pair(issuing.issue_cert(*certificates.HOSTS, common_name="both"), cert, key)
    client, server = session_pair(
        certs, TlsOptions(cert, key, trusted_ca_file=anchor), ClientTlsOptions(anchor, cert_file=cert, key_file=key)
    )
    client.start()
    exchange(client, server)
    assert (client.common_name, server.common_name) == ("both", "both")


@pytest.mark.parametrize(
    ("host", "matches"),
    [
        ("db.example.org", True),
        ("DB.Example.ORG.", True),
        ("a.b.example.org", False),
        ("example.org", False),
        ("Exact.example.com", True),
        ("10.0.0.7", True),
        ("10.0.0.8", False),
        ("0:0:0:0:0:0:0:1", True),
    ],
)
def test_host_names_match_as_clients_match_them(certs: Certificates, host: str, matches: bool) -> None:
    """Case and a trailing dot are ignored, a wildcard covers exactly one label, and addresses compare by value."""
    leaf = certs.authority.issue_cert("*.example.org", "exact.EXAMPLE.com", "10.0.0.7", "::1")
    der = ssl.PEM_cert_to_DER_cert(leaf.cert_chain_pems[0].bytes().decode())
    assert is_for_any(der, ["other", host]) is matches


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"allowed_common_names": ("alice",)}, None),
        ({"allowed_common_names": ("bob", "carol")}, "'alice' is not allowed"),
        ({"allowed_hostnames": ("db.example.org",)}, "allowed hostnames"),
    ],
)
def test_a_client_certificate_must_match_the_allowed_common_names_or_hostnames(
    certs: Certificates, more: dict[str, object], message: str | None
) -> None:
    server_tls = ServerTls(server_settings(certs, trusted_ca_file=certs.ca, **more), print)
    client = ClientTls(client_settings(certs, cert_file=certs.client_cert, key_file=certs.client_key)).session(
        0.0, "localhost"
    )
    server = server_tls.session(0.0)
    client.start()
    exchange(client, server)
    if message is None:
        server_tls.check_client(server, 0.0)
    else:
        with pytest.raises(PeerError, match=message):
            server_tls.check_client(server, 0.0)


def test_a_client_without_a_certificate_is_refused_if_common_names_are_restricted(certs: Certificates) -> None:
    server_tls = ServerTls(server_settings(certs, allowed_common_names=("alice",)), print)
    client, server = ClientTls(client_settings(certs)).session(0.0, "localhost"), server_tls.session(0.0)
    client.start()
    exchange(client, server)
    with pytest.raises(PeerError, match="no certificate"):
        server_tls.check_client(server, 0.0)


@pytest.mark.parametrize(
    ("server", "client", "works"),
    [
        ({"min_version": "TLS1.3"}, {"max_version": "TLS1.2"}, False),
        ({"max_version": "TLS1.2"}, {"min_version": "TLS1.3"}, False),
        ({"max_version": "TLS1.2"}, {}, True),
        ({"cipher_suites": ("TLS_AES_128_GCM_SHA256",)}, {}, True),
        ({"cipher_suites": ("TLS_AES_128_GCM_SHA256",)}, {"max_version": "TLS1.2"}, False),
        ({"cipher_suites": ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",)}, {"max_version": "TLS1.2"}, True),
        (
            {"cipher_suites": ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",)},
            {"max_version": "TLS1.2", "cipher_suites": ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",)},
            False,
        ),
    ],
)
def test_tls_versions_and_cipher_suites_are_enforced(
    certs: Certificates, server: dict[str, object], client: dict[str, object], works: bool
) -> None:
    """A handshake succeeds only if both ends allow a common TLS version and a cipher suite for that version."""
    client_end, server_end = session_pair(certs, server_settings(certs, **server), client_settings(certs, **client))
    client_end.start()
    if works:
        exchange(client_end, server_end)
        assert server_end.is_established
    else:
        with pytest.raises(PeerError, match="TLS handshake"):
            exchange(client_end, server_end)


def test_every_cipher_name_is_known_to_openssl() -> None:
    for name in OPENSSL_NAMES:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_ciphers(openssl_ciphers([name]))
    assert openssl_ciphers(["TLS_AES_128_GCM_SHA256"]) == ""
    with pytest.raises(StartError, match='unexpected TLS cipher suite "RC4"'):
        openssl_ciphers(["RC4"])
    with pytest.raises(StartError, match=r"unexpected TLS version 'TLS1\.1'"):
        tls_version("TLS1.1")


def test_unusable_tls_files_and_settings_are_named_in_the_start_error(certs: Certificates, tmp_path: Path) -> None:
    junk = tmp_path / "junk.pem"
    junk.write_text("not a certificate")
    missing = str(tmp_path / "missing.pem")
    cases: list[tuple[TlsOptions, str]] = [
        (TlsOptions(missing, certs.key), f"{missing}: No such file"),
        (TlsOptions(certs.cert, missing), f"{missing}: No such file"),
        (TlsOptions(certs.cert, str(tmp_path)), f"{tmp_path}: Is a directory"),
        (TlsOptions(str(junk), certs.key), f"{junk}: contains no PEM certificate"),
        (TlsOptions(certs.cert, str(junk)), f"{junk}: contains no PEM key"),
        (TlsOptions(certs.cert, certs.client_key), f"{certs.client_key}: the key does not belong to"),
        (server_settings(certs, trusted_ca_file=missing), f"{missing}: No such file"),
        (server_settings(certs, trusted_ca_file=str(junk)), f"{junk}: contains no PEM certificate"),
        (server_settings(certs, crl_file=str(junk)), f"{junk}: not a certificate revocation list"),
        (server_settings(certs, min_version="TLS1.3", max_version="TLS1.2"), r"TLS1\.3 is above .*TLS1\.2"),
        (
            server_settings(certs, cipher_suites=("TLS_AES_128_GCM_SHA256",), max_version="TLS1.2"),
            r"cipher suites require TLS 1\.3, but the max version is TLS1\.2",
        ),
    ]
    for settings, text in cases:
        with pytest.raises(StartError, match=text):
            ServerTls(settings, print)


def test_a_client_key_without_a_certificate_is_reported(certs: Certificates) -> None:
    with pytest.raises(StartError, match=f"{certs.client_key}: a key was given without its certificate"):
        ClientTls(ClientTlsOptions(key_file=certs.client_key))


def test_each_certificate_and_key_mistake_has_its_own_message(certs: Certificates, tmp_path: Path) -> None:
    def file(name: str, data: bytes) -> str:
        (tmp_path / name).write_bytes(data)
        return str(tmp_path / name)

    cert, authority = Path(certs.cert).read_bytes(), Path(certs.ca).read_bytes()
    small = rsa.generate_private_key(65537, 1024)
    pem = small.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    empty, first = file("empty.pem", b"\n"), file("first.pem", authority + cert)
    binary = file("cert.der", ssl.PEM_cert_to_DER_cert(cert.decode()))
    cases = [
        (certs.cert, empty, f"{empty}: is empty"),
        (file("nothing.pem", b""), certs.key, "nothing.pem: is empty"),
        (certs.cert, certs.cert, f"{certs.cert}: contains a certificate, not a key"),
        (certs.key, certs.key, f"{certs.key}: contains a key, not a certificate"),
        (certs.key, certs.cert, f"{certs.key} contains a key and {certs.cert} a certificate; swap them"),
        (first, certs.key, f"{first}: a CA certificate comes first; move the certificate that"),
        (binary, certs.key, f"{binary}: is in binary form"),
        (
            certs.cert,
            file("request.pem", b"-----BEGIN CERTIFICATE REQUEST-----"),
            "request.pem: contains a certificate",
        ),
        (file("cut.pem", cert[:300]), certs.key, "cut.pem with .*: cannot be loaded"),
        (file("weak.pem", _self_signed(small)), file("weak-key.pem", pem), "weak.pem: ee key too small; use a key of"),
    ]
    messages = set()
    for cert_file, key_file, text in cases:
        with pytest.raises(StartError, match=text) as caught:
            ServerTls(TlsOptions(cert_file, key_file), print)
        messages.add(str(caught.value))
    assert len(messages) == len(cases)
    with pytest.raises(StartError, match="contains a key, not a certificate"):
        ServerTls(server_settings(certs, trusted_ca_file=certs.key), print)


def _self_signed(key: rsa.RSAPrivateKey) -> bytes:
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "weak")])
    day = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(day).not_valid_after(day + datetime.timedelta(days=1))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def test_an_encrypted_key_does_not_prompt_for_a_password(certs: Certificates, tmp_path: Path) -> None:
    key = serialization.load_pem_private_key(Path(certs.key).read_bytes(), None)
    locked = tmp_path / "locked.pem"
    locked.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    with pytest.raises(StartError, match="the key is encrypted"):
        ServerTls(TlsOptions(certs.cert, str(locked)), print)


def served_certificate(server_tls: ServerTls, certs: Certificates, now: float) -> bytes | None:
    client = ClientTls(ClientTlsOptions(certs.ca, insecure_skip_verify=True)).session(now, "localhost")
    server = server_tls.session(now)
    client.start()
    exchange(client, server)
    return client.peer_certificate()


def test_changed_files_are_used_at_the_next_handshake(tmp_path: Path) -> None:
    """The server reloads its certificate files. The last argument of `served_certificate` is the time in seconds."""
    certs = certificates.make(tmp_path)
    reports: list[str] = []
    server_tls = ServerTls(server_settings(certs), reports.append)
    first = served_certificate(server_tls, certs, 0.0)
    before = os.stat(certs.cert)
    certificates.write_pair(certs.authority.issue_cert("localhost", common_name="server"), certs.cert, certs.key)
    os.utime(certs.cert, ns=(before.st_atime_ns, before.st_mtime_ns))  # only the contents change
    assert served_certificate(server_tls, certs, 0.5) == first  # last checked less than a second ago
    second = served_certificate(server_tls, certs, 1.0)
    assert second != first
    assert [text for text in reports if "were loaded" in text] == reports
    assert len(reports) == 1


def test_files_that_do_not_load_leave_the_old_ones_in_use(tmp_path: Path) -> None:
    """A mismatched or missing key is reported once each, and the old certificate is served until the pair is valid.

    The last argument of `served_certificate` is the time in seconds.
    """
    certs = certificates.make(tmp_path)
    reports: list[str] = []
    server_tls = ServerTls(server_settings(certs), reports.append)
    first = served_certificate(server_tls, certs, 0.0)
    leaf = certs.authority.issue_cert("localhost")
    key = Path(certs.key).read_bytes()
    certificates.write_pair(leaf, certs.cert, certs.key)
    new_key = Path(certs.key).read_bytes()
    Path(certs.key).write_bytes(key)  # half way through a rotation
    assert served_certificate(server_tls, certs, 1.0) == first
    assert served_certificate(server_tls, certs, 2.0) == first
    assert len(reports) == 1
    assert "the key does not belong" in reports[0]
    os.unlink(certs.key)
    assert served_certificate(server_tls, certs, 3.0) == first
    assert served_certificate(server_tls, certs, 4.0) == first
    assert len(reports) == 2
    Path(certs.key).write_bytes(new_key)
    assert served_certificate(server_tls, certs, 5.0) != first
    assert "were loaded" in reports[2]


def test_a_ca_added_to_the_trusted_bundle_takes_effect_without_a_restart(tmp_path: Path) -> None:
    certs = certificates.make(tmp_path / "a")
    server_tls = ServerTls(server_settings(certs, trusted_ca_file=certs.ca), print)
    newer = trustme.CA()
    leaf = newer.issue_cert("bob@example.org", common_name="bob")
    cert, key = str(tmp_path / "bob.pem"), str(tmp_path / "bob-key.pem")
    certificates.write_pair(leaf, cert, key)
    bob = ClientTls(client_settings(certs, cert_file=cert, key_file=key))
    client, server = bob.session(0.0, "localhost"), server_tls.session(0.0)
    client.start()
    with pytest.raises(PeerError):
        exchange(client, server)
    with Path(certs.ca).open("ab") as bundle:
        bundle.write(newer.cert_pem.bytes())
    client, server = bob.session(2.0, "localhost"), server_tls.session(2.0)
    client.start()
    exchange(client, server)
    assert server.common_name == "bob"


class PublicSslObject:
    """An `ssl.SSLObject` with only the public methods of Python 3.13."""

    def __init__(self, real: ssl.SSLObject) -> None:
        self._real = real

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):
            raise AttributeError(name)
        if name.endswith("verified_chain") and not hasattr(self._real, name):
            chain = getattr(self._real._sslobj, name)()
            return lambda: [ssl.PEM_cert_to_DER_cert(one.public_bytes()) for one in chain]
        return getattr(self._real, name)


def test_a_session_works_without_the_internals_of_ssl(certs: Certificates, monkeypatch: pytest.MonkeyPatch) -> None:
    """Sessions use private attributes of `ssl.SSLObject`. With those hidden, the data and peer chain are the same."""

    def exchange_and_get_chain() -> object:
        client, server = session_pair(certs)
        client.start()
        client.send(b"request")
        server.send(b"response")
        assert exchange(client, server) == (b"response", b"request")
        return client.peer_chain()

    with_internals, wrap_bio = exchange_and_get_chain(), ssl.SSLContext.wrap_bio
    monkeypatch.setattr(ssl.SSLContext, "wrap_bio", lambda *arguments: PublicSslObject(wrap_bio(*arguments)))
    assert exchange_and_get_chain() == with_internals


@pytest.mark.parametrize("end", [b"", b"\x17\x03\x03\x00\x20" + bytes(32)], ids=["no close_notify", "damaged record"])
def test_a_session_that_has_failed_can_still_be_asked_about_its_client(certs: Certificates, end: bytes) -> None:
    """OpenSSL then claims that the handshake is unfinished, while periodic checks may still find the connection."""
    client, server = session_pair(
        certs,
        server_settings(certs, trusted_ca_file=certs.ca),
        client_settings(certs, cert_file=certs.client_cert, key_file=certs.client_key),
    )
    client.start()
    exchange(client, server)
    with contextlib.suppress(PeerError):
        server.receive(end)
    assert server.peer_certificate() == ssl.PEM_cert_to_DER_cert(Path(certs.client_cert).read_text())
    assert server.peer_chain().certificates
    with contextlib.suppress(PeerError):  # Its callers close the connection.
        assert server.common_name == "alice"
