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
OTHER_CA = issue("clients", None, IS_CA)
OWN_HOST = "m2.etcd.example.org"


def hosts(*names):
    parsed = [x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name) for name in names]
    return x509.SubjectAlternativeName(parsed)


def peer_port(
    tmp_path, clients_ca=ISSUING, calls_as="calling", own_hosts=(), serving_ca=OTHER_CA, peers_ca=None, **options
):
    """Return a peer port whose own certificates are named "server" and `calls_as`, and its rule."""
    own, file = issue(calls_as, ISSUING, *([hosts(*own_hosts)] if own_hosts else [])), tmp_path / "own"
    file.write_bytes(own.key_pem + own.pem + ISSUING.pem)
    served, served_file = issue("client port", serving_ca), tmp_path / "served"
    served_file.write_bytes(served.key_pem + served.pem)
    (tmp_path / "clients").write_bytes(clients_ca.pem if clients_ca else b"")
    trusted = str(tmp_path / "clients") if clients_ca else ""
    clients = ServerTls(TlsOptions(str(served_file), str(served_file), trusted), print)
    rule = MemberRule(clients)
    rule.configured_urls = ("https://etcd.example.org:2380",)
    rule.member_urls = lambda: [
        "not a URL",
        "https://m2.etcd.example.org:2380",
        "https://10.0.0.3:2380",
        "https://m4:1",
    ]
    port = TlsServerFiles(tmp_path, crl(ROOT), **options)
    if peers_ca:
        port.write("trusted_ca_file", peers_ca.pem)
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
        pytest.param("x", (BOTH, hosts("*.etcd.example.org")), False, id="a wildcard for a member"),
        pytest.param("x", (BOTH, hosts("etcd.example.org")), True, id="a configured host"),
        pytest.param("m4", (), False, id="a host as the only name"),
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


@pytest.mark.parametrize(
    ("calls_as", "own_hosts", "admitted"),
    [
        pytest.param("x", [OWN_HOST], set(), id="an alternative name"),
        pytest.param("x", ["10.0.0.3", "*.etcd.example.org"], set(), id="an address beside a wildcard"),
        pytest.param("x", [OWN_HOST, "*.etcd.example.org"], set(), id="a wildcard that is not needed"),
        pytest.param("x", ["*.etcd.example.org"], {"wildcard"}, id="a wildcard"),
        pytest.param("x", ["*.apps.example.org"], set(), id="a wildcard for no member"),
        pytest.param(OWN_HOST, [], {"common name"}, id="a common name"),
        pytest.param(OWN_HOST, ["127.0.0.1"], {"common name"}, id="a common name beside another address"),
        pytest.param(OWN_HOST, [OWN_HOST], set(), id="a common name that is not needed"),
    ],
)
def test_a_weaker_way_to_name_a_host_counts_only_if_the_own_certificate_relies_on_it(
    tmp_path, calls_as, own_hosts, admitted
):
    port, _ = peer_port(tmp_path, calls_as=calls_as, own_hosts=own_hosts)
    callers = {
        "alternative name": issue("y", ISSUING, hosts("m4")),
        "wildcard": issue("y", ISSUING, hosts("*.etcd.example.org")),
        "common name": issue("m4", ISSUING, CLIENT_AUTH),
    }
    assert {way for way, one in callers.items() if not port.refusal(one, ISSUING)} == {"alternative name", *admitted}


@pytest.mark.parametrize(("name", "own_host"), [(OWN_HOST, OWN_HOST), ("node2", "Node2"), ("10.0.0.9", "10.0.0.9")])
def test_a_user_that_is_named_after_this_machine_lacks_the_own_alternative_name(tmp_path, name, own_host):
    port, _ = peer_port(tmp_path, calls_as=name, own_hosts=[own_host, "10.0.0.3"])
    assert "names no member's host" in port.refusal(issue(name, ISSUING, CLIENT_AUTH), ISSUING)
    assert not port.refusal(issue(name, ISSUING, hosts(name, "10.0.0.4")), ISSUING)


def test_a_member_without_a_common_name_does_not_admit_a_proxy_for_having_none(tmp_path):
    port, _ = peer_port(tmp_path, calls_as="")
    assert "names no member's host" in port.refusal(issue("", ISSUING, CLIENT_AUTH), ISSUING)


def test_a_refusal_begins_with_the_remedies_for_a_member_and_lists_the_hosts(tmp_path):
    refusal = peer_port(tmp_path)[0].refusal(issue("m2.etcd.example.org", ISSUING, hosts("m3", "10.0.0.9")), ISSUING)
    assert refusal.index("reissue it") < refusal.index("--peer-cert-allowed-cn") < refusal.index("For a proxy")
    assert "For a proxy, set --endpoints" in refusal
    assert refusal.endswith("Its alternative names are: m3, 10.0.0.9")


def test_a_manual_cluster_may_list_a_url_that_cannot_be_dialled(tmp_path):
    port, rule = peer_port(tmp_path)
    rule.configured_urls = ()
    assert not port.refusal(issue("x", ISSUING, hosts("m4")), ISSUING)


def test_a_unix_socket_stands_for_localhost(tmp_path):
    port, rule = peer_port(tmp_path)
    rule.member_urls = lambda: ["unixs://m2:0"]
    assert not port.refusal(issue("x", ISSUING, hosts("localhost")), ISSUING)


@pytest.mark.parametrize(
    ("clients_ca", "serving_ca", "is_refused"),
    [
        (ROOT, OTHER_CA, True),
        (None, ISSUING, True),
        (None, ROOT, True),
        (OTHER_CA, ISSUING, True),
        (OTHER_CA, OTHER_CA, False),
        (None, OTHER_CA, False),
    ],
)
def test_the_rule_applies_if_the_peers_ca_has_a_part_on_the_client_port(tmp_path, clients_ca, serving_ca, is_refused):
    port, _ = peer_port(tmp_path, clients_ca, serving_ca=serving_ca)
    assert bool(port.refusal(issue("shop", ISSUING), ISSUING)) == is_refused


def test_the_rule_covers_the_other_intermediates_of_a_root_that_the_client_port_does_not_name(tmp_path):
    port, _ = peer_port(tmp_path, None, serving_ca=ISSUING, peers_ca=ROOT)
    sibling = issue("applications", ROOT, IS_CA)
    assert "names no member's host" in port.refusal(issue("shop", sibling), sibling)


@pytest.mark.parametrize(("clients_ca", "serving_ca"), [(None, ISSUING), (ISSUING, OTHER_CA)])
def test_while_a_shared_ca_is_replaced_the_rule_covers_its_successor(tmp_path, clients_ca, serving_ca):
    successor = issue("next ca", None, IS_CA)
    port, _ = peer_port(tmp_path, clients_ca, serving_ca=serving_ca)
    port.write("trusted_ca_file", ISSUING.pem + successor.pem)
    assert "names no member's host" in port.refusal(issue("shop", successor), now=10.0)
    assert not port.refusal(issue("calling", successor), now=10.0)


def test_an_intermediate_for_peers_alone_needs_no_list_although_its_root_is_above_the_client_port(tmp_path):
    for_peers = issue("peers", ROOT, IS_CA)
    port, _ = peer_port(tmp_path, None, serving_ca=ROOT, peers_ca=for_peers)
    assert not port.refusal(issue("any name", for_peers), for_peers)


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
    session = port.accept(issue("x", ISSUING, hosts("m4")), ISSUING)
    port.tls.check_open_session(session, 0.0, checks_expiry=False)
    rule.member_urls = tuple
    with pytest.raises(PeerError, match="names no member's host"):
        port.tls.check_open_session(session, 0.0, checks_expiry=False)
