"""Descriptions of OpenSSL's errors."""

import ssl

import pytest

from dualmode.edge.tls.errors import describe_error


def error(reason: str) -> ssl.SSLError:
    ssl_error = ssl.SSLError(1, "[SSL] (_ssl.c:1006)")
    ssl_error.reason = reason
    return ssl_error


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("TLSV13_ALERT_CERTIFICATE_REQUIRED", "tlsv13 alert certificate required (the peer requires a client"),
        ("SSLV3_ALERT_HANDSHAKE_FAILURE", "sslv3 alert handshake failure (the peer does not serve TLS"),
        ("WRONG_VERSION_NUMBER", "wrong version number (the peer does not use TLS)"),
        ("NO_SHARED_CIPHER", "no shared cipher"),
    ],
)
def test_openssl_reasons_are_explained(reason: str, expected: str) -> None:
    assert describe_error(error(reason)).startswith(expected)
