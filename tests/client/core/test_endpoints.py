"""Which endpoints use TLS. tests/interop/test_endpoint_scheme.py checks the same against etcdctl."""

import pytest

from dualmode.client.core.endpoints import endpoint_url, servers_of

NOTHING = ("", "", "")
AUTHORITY = ("ca.pem", "", "")
PAIR = ("", "cert.pem", "key.pem")
KEY = ("", "", "key.pem")


@pytest.mark.parametrize(
    ("endpoint", "tls_files", "insecure_transport", "url"),
    [
        ("a:1", NOTHING, True, "http://a:1"),
        ("a:1", AUTHORITY, True, "https://a:1"),
        ("a:1", PAIR, True, "https://a:1"),
        ("a:1", KEY, True, "https://a:1"),
        ("a:1", NOTHING, False, "https://a:1"),
        ("http://a:1", PAIR, False, "http://a:1"),
        ("https://a:1", NOTHING, True, "https://a:1"),
        ("unix:///a.sock", AUTHORITY, False, "unix:///a.sock"),
    ],
)
def test_scheme(endpoint, tls_files, insecure_transport, url):
    assert endpoint_url(endpoint, tls_files, insecure_transport) == url


def test_the_python_client_follows_the_same_scheme_rules(certificates):
    bare, named = servers_of(("a:1, http://b:1",), certificates.authority, "", "", "", False)
    assert (str(bare.url), str(named.url)) == ("https://a:1", "http://b:1")
    assert bare.tls is not None
    assert named.tls is None
    [unverified] = servers_of(("a:1",), "", "", "", "", True)
    assert str(unverified.url) == "http://a:1"
