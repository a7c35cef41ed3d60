"""OpenSSL's errors in words, for logs and clients."""

import ssl

import pytest

from dualmode.edge.tls.errors import describe_error


def error(reason: str) -> ssl.SSLError:
    made = ssl.SSLError(1, "[SSL] (_ssl.c:1006)")
    made.reason = reason
    return made


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("TLSV13_ALERT_CERTIFICATE_REQUIRED", "tlsv13 alert certificate required (the other side wants a certificate"),
        ("SSLV3_ALERT_HANDSHAKE_FAILURE", "sslv3 alert handshake failure (the other side wants no TLS at this port"),
        ("WRONG_VERSION_NUMBER", "wrong version number (the other side does not speak TLS)"),
        ("NO_SHARED_CIPHER", "no shared cipher"),
    ],
)
def test_what_a_reason_means(reason: str, words: str) -> None:
    assert describe_error(error(reason)).startswith(words)
