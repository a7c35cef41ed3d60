"""Plain-language descriptions of OpenSSL's errors."""

from __future__ import annotations

import ssl
from typing import Final

from dualmode.errors import PeerError

_HANG_UP: Final = "UNEXPECTED_EOF_WHILE_READING"
_UNTRUSTED: Final = "no trusted CA signed it"
_WEAK_KEY: Final = "OpenSSL requires RSA keys of at least 2048 bits; reissue the certificate with a stronger key"
_INSPECT: Final = "`dualmode certs show --ca CA_FILE FILE` names the cause and the fix"
_RENEW: Final = "renew it or its CA, or correct the clock; see `dualmode help certificates`"
#: Explanations by OpenSSL's verification code (X509_V_ERR_*). The peer's certificate is not available after a failed
#: handshake, so a code with several causes lists them all.
_VERIFY_CODES: Final = {
    2: f"{_UNTRUSTED}; {_INSPECT}",
    7: f"{_UNTRUSTED}, or several trusted CAs have the same subject and it has no authority key identifier; {_INSPECT}",
    9: "check the clock of this machine",
    10: _RENEW,
    18: f"{_UNTRUSTED}, or it has the same subject as its CA and no authority key identifier; {_INSPECT}",
    19: f"{_UNTRUSTED}; {_INSPECT}",
    20: f"{_UNTRUSTED}, an intermediate is missing, or its authority key identifier does not match the CA; {_INSPECT}",
    26: (
        "its extended key usage lacks clientAuth or serverAuth, which anyExtendedKeyUsage does not replace, its key "
        f"usage lacks digitalSignature, or its nsCertType excludes this use; {_INSPECT}"
    ),
    66: _WEAK_KEY,
    67: _WEAK_KEY,
    68: "OpenSSL rejects SHA-1 and MD5 signatures; reissue the certificate with SHA-256",
}
#: Explanations by OpenSSL's reason. An alert from the peer is listed under the part of its name after `ALERT_`.
_REASONS: Final = {
    _HANG_UP: "the peer closed the connection; it timed out or rejected the handshake",
    "WRONG_VERSION_NUMBER": "the peer does not use TLS",
    "UNKNOWN_CA": f"the peer does not trust the CA of the certificate sent to it; {_INSPECT}",
    "BAD_CERTIFICATE": "the peer rejected the certificate sent to it; its log has the reason",
    "CERTIFICATE_UNKNOWN": "the peer rejected the certificate sent to it; its log has the reason",
    "UNSUPPORTED_CERTIFICATE": f"the peer rejected the key usage of the certificate sent to it; {_INSPECT}",
    "CERTIFICATE_EXPIRED": f"the peer reports that the certificate sent to it has expired; {_RENEW}",
    "CERTIFICATE_REQUIRED": "the peer requires a client certificate",
    "HANDSHAKE_FAILURE": "the peer does not serve TLS on this port, or supports none of the offered cipher suites",
    "PROTOCOL_VERSION": "the peer supports none of the offered TLS versions",
}


def is_hang_up(error: BaseException | None) -> bool:
    """Return whether `error` means that the peer closed the connection. Its type depends on Python and OpenSSL."""
    if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError):
        return True
    return getattr(error, "reason", "") == _HANG_UP


def describe_error(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason without its source location, followed by an explanation if one is known."""
    if isinstance(error, ssl.SSLCertVerificationError):
        meaning = _VERIFY_CODES.get(error.verify_code, "")
        return f"certificate verify failed: {error.verify_message}{f' ({meaning})' if meaning else ''}"
    name = _HANG_UP if is_hang_up(error) else error.reason or str(error)
    meaning = _REASONS.get(name.partition("ALERT_")[2] or name, "")
    return name.replace("_", " ").lower() + (f" ({meaning})" if meaning else "")


def as_peer_error(operation: str, error: ssl.SSLError) -> PeerError:
    """Return a PeerError that describes `error` and has it as its cause."""
    converted = PeerError(f"{operation}: {describe_error(error)}")
    converted.__cause__ = error  # callers inspect it, and compiled code ignores `raise ... from`
    return converted
