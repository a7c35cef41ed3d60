"""Where one CA signs for clients and peers, a peer port admits its own common name and the members' hosts."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from cryptography import x509

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.member_rule import MemberRule
from dualmode.errors import PeerError
from tests.edge.tls.server_files import ISSUING, ROOT, TlsServerFiles, crl
from tests.edge.tls.shapes import CLIENT_AUTH, IS_CA, SERVER_AUTH, issue

BOTH = x509.ExtendedKeyUsage([*CLIENT_AUTH, *SERVER_AUTH])


def hosts(*names):
    parsed = [x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name) for name in names]
    return x509.SubjectAlternativeName(parsed)


def peer_port(tmp_path, clients_ca=ISSUING, calls_as="calling", **options):
    """Return a peer port whose own certificates are named "server" and `calls_as`, and its rule."""
    own, file = issue(calls_as, ISSUING), tmp_path / "own"
    file.write_bytes(own.key_pem + own.pem)
    (tmp_path / "clients").write_bytes(clients_ca.pem if clients_ca else b"")
    clients = ServerTls(TlsOptions(str(file), str(file), str(tmp_path / "clients") if clients_ca else ""), print)
    rule = MemberRule(clients)
    rule.configured_urls = ("https://etcd.example.org:2380",)
    rule.member_urls = lambda: [
        "not a URL",
        "https://m2.etcd.example.org:2380",
        "https://10.0.0.3:2380",
        "https://m4:1",
    ]
    port = TlsServerFiles(tmp_path, crl(ROOT), **options)
    port.tls = ServerTls(port.tls.settings, print, members=rule)
    rule.own += [port.tls, ClientTls(ClientTlsOptions(cert_file=str(file)))]
    return port, rule


@pytest.mark.parametrize(
    ("name", "extensions", "is_member"),
    [
        pytest.param("server", (CLIENT_AUTH,), True, id="the name of the serving certificate"),
        pytest.param("calling", (CLIENT_AUTH,), True, id="the name of the calling certificate"),
        pytest.param("x", (CLIENT_AUTH, hosts("M2.etcd.example.org")), True, id="a member's host"),
        pytest.param("x", (BOTH, hosts("other", "10.0.0.3")), True, id="a member's address"),
        pytest.param("x", (BOTH, hosts("*.etcd.example.org")), True, id="a wildcard for a member"),
        pytest.param("x", (BOTH, hosts("etcd.example.org")), True, id="a configured host"),
        pytest.param("m4", (), True, id="a host as the only name"),
        pytest.param("m4", (BOTH, hosts("shop")), False, id="a host as the common name of another host"),
        pytest.param("shop", (BOTH, hosts("shop.example.org", "localhost", "127.0.0.1")), False, id="an application"),
        pytest.param("shop", (BOTH, hosts("*.apps.example.org")), False, id="an application's wildcard"),
        pytest.param("root", (CLIENT_AUTH,), False, id="a user"),
        pytest.param("Server", (CLIENT_AUTH,), False, id="a user whose name differs in case"),
    ],
)
def test_a_member_has_the_own_common_name_or_a_members_host(tmp_path, name, extensions, is_member):
    port, rule = peer_port(tmp_path)
    refusal = port.refusal(issue(name, ISSUING, *extensions), ISSUING)
    assert not refusal if is_member else f"{name!r} names no member's host" in refusal
    assert rule.refused.is_set != is_member


def test_a_member_without_a_common_name_does_not_admit_a_proxy_for_having_none(tmp_path):
    port, _ = peer_port(tmp_path, calls_as="")
    assert "names no member's host" in port.refusal(issue("", ISSUING, CLIENT_AUTH), ISSUING)


def test_a_refusal_begins_with_the_remedies_for_a_member_and_lists_the_hosts(tmp_path):
    refusal = peer_port(tmp_path)[0].refusal(issue("m2.etcd.example.org", ISSUING, hosts("m3", "10.0.0.9")), ISSUING)
    assert "reissue it" in refusal[:200]
    assert "--peer-cert-allowed-cn" in refusal[:200]
    assert "For a proxy, set --endpoints" in refusal
    assert refusal.endswith("The certificate is for m3, 10.0.0.9")


def test_a_manual_cluster_may_list_a_url_that_cannot_be_dialled(tmp_path):
    port, rule = peer_port(tmp_path)
    rule.configured_urls = ()
    assert not port.refusal(issue("m4", ISSUING), ISSUING)


def test_a_unix_socket_stands_for_localhost(tmp_path):
    port, rule = peer_port(tmp_path)
    rule.member_urls = lambda: ["unixs://m2:0"]
    assert not port.refusal(issue("x", ISSUING, hosts("localhost")), ISSUING)


@pytest.mark.parametrize(
    ("clients_ca", "is_refused"), [(ROOT, True), (issue("clients", None, IS_CA), False), (None, False)]
)
def test_only_the_certificates_of_the_clients_ca_are_refused(tmp_path, clients_ca, is_refused):
    port, _ = peer_port(tmp_path, clients_ca)
    assert bool(port.refusal(issue("shop", ISSUING), ISSUING)) == is_refused


def test_listed_names_replace_the_rule(tmp_path):
    port, _ = peer_port(tmp_path, allowed_common_names=("shop",))
    assert not port.refusal(issue("shop", ISSUING), ISSUING)
    assert "add it to --peer-cert-allowed-cn" in port.refusal(issue("server", ISSUING), ISSUING)
    port, _ = peer_port(tmp_path, allowed_hostnames=("shop",))
    assert not port.refusal(issue("x", ISSUING, hosts("shop")), ISSUING)
    assert "to --peer-cert-allowed-hostname" in port.refusal(issue("server", ISSUING), ISSUING)


def test_files_that_were_not_loaded_change_nothing(tmp_path):
    port, _ = peer_port(tmp_path)
    (tmp_path / "own").write_bytes(issue("shop", ISSUING).pem)  # It lacks its key.
    (tmp_path / "clients").write_bytes(b"")
    assert port.refusal(issue("shop", ISSUING), ISSUING, now=10.0)
    assert not port.refusal(issue("calling", ISSUING), ISSUING, now=10.0)


def test_an_open_connection_is_refused_once_its_host_is_no_members(tmp_path):
    port, rule = peer_port(tmp_path)
    session = port.accept(issue("m4", ISSUING), ISSUING)
    port.tls.check_open_session(session, 0.0, checks_expiry=False)
    rule.member_urls = tuple
    with pytest.raises(PeerError, match="names no member's host"):
        port.tls.check_open_session(session, 0.0, checks_expiry=False)
