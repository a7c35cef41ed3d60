"""The check of a server's certificate against the host that was dialled."""

import socket
import ssl
from contextlib import nullcontext

import pytest
import trustme

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.host_names import ClientContext, check_host
from dualmode.edge.tls.peer_address import names_in_hosts_file
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError


def certificate(*names, common_name="unrelated"):
    kinds = [("IP Address", name[3:]) if name.startswith("ip ") else ("DNS", name) for name in names]
    return {"subject": ((("commonName", common_name),),), "subjectAltName": tuple(kinds)}


@pytest.mark.parametrize(
    ("name", "host"),
    [
        ("*.headless", "m1.headless"),
        ("*.example.test", "my_member.example.test"),
        ("Exact.Example.test", "exact.EXAMPLE.test."),
        ("ip 0:0:0:0:0:0:0:1", "::1"),
        ("ip 0:0:0:0:0:0:0:1", "[::1]"),
        ("ip 10.0.0.1", "::ffff:10.0.0.1"),
        ("ip FE80:0:0:0:0:0:0:1", "fe80::1%eth0"),
    ],
)
def test_matching_hosts_are_accepted(name, host):
    """`name` is a subject alternative name of the certificate: an IP address after "ip ", or else a DNS name."""
    check_host(certificate("other.test", name), host)


@pytest.mark.parametrize(
    ("name", "host"),
    [
        ("*", "m1"),
        ("*.", "m1"),
        ("*.headless", "headless"),
        ("*.headless", ".headless"),
        ("*.headless", "a.b.headless"),
        ("m*.headless", "m1.headless"),
        ("a.*.test", "a.b.test"),
        ("*.0.0.1", "10.0.0.1"),
        ("10.0.0.1", "10.0.0.1"),
        ("ip 10.0.0.1", "10.0.0.2"),
        ("good.test\0.evil.test", "good.test"),
        ("good.test\n", "good.test"),
        (" *.test", "good.test"),
        ("\N{KELVIN SIGN}.test", "k.test"),
        ("", ""),
    ],
)
def test_hosts_that_do_not_match_the_certificate_are_refused(name, host):
    """A wildcard must be the whole first label and covers one label. An address matches only an "ip" name.

    Names with control characters, spaces or non-ASCII lookalikes never match.
    """
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch, certificate is not valid for"):
        check_host(certificate(name), host)


def test_the_common_name_counts_only_without_dns_names():
    check_host(certificate("ip 10.0.0.1", common_name="m1.test"), "m1.test")
    with pytest.raises(ssl.SSLCertVerificationError, match=r"not valid for 'm1\.test' but for m2\.test"):
        check_host(certificate("m2.test", common_name="m1.test"), "m1.test")


@pytest.mark.parametrize(("host", "is_valid"), [("m1.test", True), ("m2.test", False), (None, False)])
def test_a_client_context_checks_the_host_name_when_used_with_wrap_socket(tmp_path, host, is_valid):
    ca, server_context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("m1.test").configure_cert(server_context)
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    context = ClientTls(ClientTlsOptions(trusted_ca_file=str(tmp_path / "ca.pem"))).context(0)
    ends = socket.socketpair()
    for end in ends:
        end.setblocking(False)
    with (
        context.wrap_socket(ends[0], server_hostname=host, do_handshake_on_connect=False) as client,
        server_context.wrap_socket(ends[1], server_side=True, do_handshake_on_connect=False) as server,
    ):
        for end in (client, server):
            with pytest.raises(ssl.SSLWantReadError):
                end.do_handshake()
        if is_valid:
            client.do_handshake()
        else:
            with pytest.raises(ssl.SSLCertVerificationError):
                client.do_handshake()


@pytest.mark.parametrize(
    ("name", "host", "is_valid"),
    [
        ("m1.test.", "m1.test.", True),
        ("m1.test", "m1.test.", True),
        ("m2.test.", "m1.test.", False),
        ("10.0.0.1", "10.0.0.1.", False),
    ],
)
def test_a_host_with_a_trailing_dot_is_verified_and_sent_in_sni_without_the_dot(tmp_path, name, host, is_valid):
    ca, server_context, sent = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    ca.issue_cert(name).configure_cert(server_context)
    server_context.sni_callback = lambda _connection, server_name, _context: sent.append(server_name)
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    client = ClientTls(ClientTlsOptions(trusted_ca_file=str(tmp_path / "ca.pem"))).session(0, host)
    server = TlsSession(server_context, server_side=True)
    client.start()
    server.receive(client.take_output())
    with nullcontext() if is_valid else pytest.raises(PeerError, match="mismatch"):
        client.receive(server.take_output())
    assert client.is_established is is_valid
    assert not is_valid or sent == ["m1.test"]


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
def test_a_server_with_the_wrong_name_receives_an_alert_and_no_client_certificate(certs, version):
    server = ServerTls(TlsOptions(certs.cert, certs.key, certs.ca, max_version=version), print).session(0)
    client = ClientTls(ClientTlsOptions(certs.ca, certs.client_cert, certs.client_key)).session(0, "other.test")
    client.start()
    server.receive(client.take_output())
    with pytest.raises(PeerError, match="mismatch"):
        client.receive(server.take_output())
    with pytest.raises(PeerError, match="the peer rejected the certificate"):
        server.receive(client.take_output())


def test_every_matching_line_of_a_hosts_file_is_used():
    text = "10.0.0.1 a b # c\r\n\n# 10.0.0.1 d\n10.0.0.2 e\n\t10.0.0.1\tf\n"
    assert names_in_hosts_file(text, "10.0.0.1") == ["a", "b", "f"]


@pytest.mark.parametrize(("host", "name"), [("fe80::1%eth0", "fe80::1"), ("::1", "::1"), ("a.test.", "a.test")])
def test_the_server_name_has_neither_a_zone_nor_a_final_dot(host, name):
    connection = ClientContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), False, host)
    assert connection.server_hostname == name
