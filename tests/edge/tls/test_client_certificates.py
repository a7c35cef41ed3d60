"""A peer port refuses the certificates that only a client could have."""

from __future__ import annotations

import pytest
from cryptography import x509

from tests.edge.tls.server_files import ISSUING, ROOT, TlsServerFiles, crl
from tests.edge.tls.shapes import CLIENT_AUTH, IS_CA, SERVER_AUTH, issue

BOTH = x509.ExtendedKeyUsage([*CLIENT_AUTH, *SERVER_AUTH])
HOST = x509.SubjectAlternativeName([x509.DNSName("m2")])
MAIL = x509.SubjectAlternativeName([x509.RFC822Name("anna@example.org")])


def refusal(tmp_path, caller, own=(BOTH, HOST), clients_ca=ISSUING, **options):
    """Return why a member refuses a caller, given the extensions of both certificates."""
    (tmp_path / "own").write_bytes(issue("m1", ISSUING, *own).pem + ISSUING.pem)
    (tmp_path / "clients").write_bytes(clients_ca.pem)
    files = {"calling_cert_file": str(tmp_path / "own"), "clients_ca_file": str(tmp_path / "clients")}
    return TlsServerFiles(tmp_path, crl(ROOT), **files, **options).refusal(issue("caller", ISSUING, *caller), ISSUING)


@pytest.mark.parametrize(
    ("caller", "own", "lack"),
    [
        pytest.param((BOTH, HOST), (BOTH, HOST), "", id="kubeadm's peer"),
        pytest.param((HOST,), (BOTH, HOST), "", id="a member's without usages"),
        pytest.param((CLIENT_AUTH,), (CLIENT_AUTH,), "", id="separate certificates for calling"),
        pytest.param((BOTH,), (BOTH,), "", id="members named by common name"),
        pytest.param((CLIENT_AUTH,), (BOTH, HOST), "no host name or address and no serverAuth", id="kubeadm's client"),
        pytest.param((), (BOTH, HOST), "no host name", id="OpenSSL's default"),
        pytest.param((BOTH, MAIL), (BOTH, HOST), "no host name", id="a person's"),
        pytest.param((CLIENT_AUTH, HOST), (BOTH, HOST), "no serverAuth", id="a client's with a host"),
        pytest.param((CLIENT_AUTH,), (CLIENT_AUTH, HOST), "no host name", id="less than the member's own"),
    ],
)
def test_a_caller_needs_what_a_server_needs_unless_the_member_lacks_that_too(tmp_path, caller, own, lack):
    text = refusal(tmp_path, caller, own)
    assert (f"it has {lack}" in text and "--peer-cert-allowed-cn" in text) if lack else not text


def test_only_the_certificates_of_the_clients_ca_are_refused(tmp_path):
    assert refusal(tmp_path, (CLIENT_AUTH,), clients_ca=ROOT)
    assert not refusal(tmp_path, (CLIENT_AUTH,), clients_ca=issue("clients", None, IS_CA))


def test_an_allowed_name_admits_any_certificate(tmp_path):
    assert not refusal(tmp_path, (CLIENT_AUTH,), allowed_common_names=("caller",))


def test_while_a_file_is_missing_only_a_doubtful_caller_is_refused(tmp_path):
    server = TlsServerFiles(tmp_path, crl(ROOT), clients_ca_file=str(tmp_path / "missing"))
    assert "cannot tell" in server.refusal(issue("anna", ISSUING, CLIENT_AUTH), ISSUING)
    assert not server.refusal(issue("m2", ISSUING, BOTH, HOST), ISSUING)
