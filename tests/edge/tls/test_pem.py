"""The certificates of a PEM file, with OpenSSL as the oracle."""

import itertools
import ssl
import textwrap
from codecs import BOM_UTF8

from dualmode.diagnosis.checks import certificate_findings
from dualmode.diagnosis.observation import ObservedCertificate
from dualmode.edge.tls.monitor import CertificateMonitor
from dualmode.edge.tls.pem import split
from tests.edge.tls.shapes import IS_CA, issue


def with_trust_settings(pem):
    der = ssl.PEM_cert_to_DER_cert(pem.decode()) + bytes.fromhex("300c300a06082b06010505070301")
    return ssl.DER_cert_to_PEM_cert(der).replace("CERTIFICATE", "TRUSTED CERTIFICATE").encode()


FORMS = {
    "plain": lambda pem: pem,
    "CR LF": lambda pem: pem.replace(b"\n", b"\r\n"),
    "CR": lambda pem: pem.replace(b"\n", b"\r") + b"\n",
    "trailing blanks": lambda pem: pem.replace(b"\n", b" \t\n"),
    "byte order mark": lambda pem: BOM_UTF8 + pem,
    "byte order mark after a blank line": lambda pem: b"\n" + BOM_UTF8 + pem,
    "indented": lambda pem: textwrap.indent(pem.decode(), "  ").encode(),
    "commented out": lambda pem: textwrap.indent(pem.decode(), "#").encode(),
    "after a comment": lambda pem: b"# The CA\n" + pem,
    "after a comment without a newline": lambda pem: b"# The CA" + pem,
    "on one line": lambda pem: pem.replace(b"\n", b" ") + b"\n",
    "a dash too few": lambda pem: pem[1:],
    "old label": lambda pem: pem.replace(b"CERTIFICATE", b"X509 CERTIFICATE"),
    "trust settings": with_trust_settings,
}


def test_each_certificate_is_loaded_as_by_openssl_or_else_named(tmp_path):
    first, second, last = (issue(name, None, IS_CA).pem for name in ("first", "second", "last"))
    for one, other in itertools.product(FORMS, repeat=2):
        pem = FORMS[one](first) + FORMS[other](second) + last
        (tmp_path / "ca.pem").write_bytes(pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(tmp_path / "ca.pem")
        found = split(pem)
        assert sorted(found.certificates) == sorted(context.get_ca_certs(binary_form=True)), (one, other)
        assert len(found.certificates) + len(found.skipped_lines) == 3, (one, other)


def test_the_diagnosis_names_a_skipped_block(tmp_path):
    file, pem = tmp_path / "ca.pem", issue("ca", None, IS_CA).pem
    file.write_bytes(b" " + pem + pem)
    skipped = CertificateMonitor([], [str(file)]).validities()[str(file)].skipped
    [found] = certificate_findings([ObservedCertificate(str(file), 1e9, skipped=skipped)])
    assert f"line 1 of {file}" in found.evidence


def test_an_expired_intermediate_that_clients_may_not_need_is_a_warning_that_names_it():
    [found] = certificate_findings([ObservedCertificate("server.pem", -1, optional_issuer="CN=new")])
    assert (found.severity, "CN=new in server.pem" in found.evidence) == ("warning", True)
