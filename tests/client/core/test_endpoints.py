"""Which endpoints use TLS. tests/system/interop/test_endpoint_scheme.py checks the same against etcdctl."""

import pytest

from dualmode.client.core.endpoints import endpoint_url, servers_of

NO_FILES = ("", "", "")
CA_ONLY = ("ca.pem", "", "")
CERT_AND_KEY = ("", "cert.pem", "key.pem")
KEY_ONLY = ("", "", "key.pem")


@pytest.mark.parametrize(
    ("endpoint", "tls_files", "insecure_transport", "url"),
    [
        ("a:1", NO_FILES, True, "http://a:1"),
        ("a:1", CA_ONLY, True, "https://a:1"),
        ("a:1", CERT_AND_KEY, True, "https://a:1"),
        ("a:1", KEY_ONLY, True, "https://a:1"),
        ("a:1", NO_FILES, False, "https://a:1"),
        ("http://a:1", CERT_AND_KEY, False, "http://a:1"),
        ("https://a:1", NO_FILES, True, "https://a:1"),
        ("unix:///a.sock", CA_ONLY, False, "unix:///a.sock"),
    ],
)
def test_a_bare_endpoint_uses_https_when_tls_is_configured(endpoint, tls_files, insecure_transport, url):
    """`host:port` gets https if any TLS file is given or insecure transport is off. A written scheme is kept."""
    assert endpoint_url(endpoint, tls_files, insecure_transport) == url


def test_the_python_client_uses_https_for_a_bare_endpoint_only_with_tls_files(certificates):
    """The arguments after the endpoints are `ca_file`, `cert_file`, `key_file`, `server_name` and `insecure`."""
    bare, with_scheme = servers_of(("a:1, http://b:1",), certificates.authority, "", "", "", False)
    assert (str(bare.url), str(with_scheme.url)) == ("https://a:1", "http://b:1")
    assert bare.tls is not None
    assert with_scheme.tls is None
    [unverified] = servers_of(("a:1",), "", "", "", "", True)
    assert str(unverified.url) == "http://a:1"
