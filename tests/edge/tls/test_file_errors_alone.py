"""The messages about TLS files also work in dualmode-client, which does not install cryptography."""

import runpy
import sys

from dualmode.edge.tls import file_errors


def test_a_key_that_does_not_match_is_named_without_cryptography(monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    of_pair = runpy.run_path(file_errors.__file__)["of_pair"]
    files = "cert.pem", b"-----BEGIN CERTIFICATE-----", "key.pem", b"-----BEGIN PRIVATE KEY-----"
    assert "does not belong" in of_pair(*files, "KEY_VALUES_MISMATCH", None)
