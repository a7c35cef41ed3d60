"""Decides: what OpenSSL's errors mean to somebody who reads the log, or runs a client."""

from __future__ import annotations

import ssl
from typing import Final

_NOT_SIGNED: Final = "none of the trusted authorities has signed it"
#: What OpenSSL's verdicts on a certificate mean to the person who has made it.
_VERDICTS: Final = {
    "unsuitable certificate purpose": "its extended key usage is not for this side of a connection",
    "unable to get local issuer certificate": _NOT_SIGNED,
    "unable to get issuer certificate": _NOT_SIGNED,
    "self-signed certificate": _NOT_SIGNED,
    "self-signed certificate in certificate chain": _NOT_SIGNED,
    "certificate is not yet valid": "is the clock of this machine right?",
}
#: What OpenSSL's reasons mean, by name. Those of alerts, by the end of it, are what the other side says of ours.
_REASONS: Final = {
    "UNEXPECTED_EOF_WHILE_READING": "the other side has hung up: it had waited for too long, or refuses us",
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS",
    "UNKNOWN_CA": "the other side does not trust who has signed our certificate",
    "BAD_CERTIFICATE": "the other side refuses our certificate, and knows why",
    "CERTIFICATE_UNKNOWN": "the other side refuses our certificate, and knows why",
    "CERTIFICATE_EXPIRED": "the other side finds our certificate expired",
    "CERTIFICATE_REQUIRED": "the other side wants a certificate of ours",
    "HANDSHAKE_FAILURE": "the other side wants no TLS at this port, or has no cipher suite in common with us",
    "PROTOCOL_VERSION": "the other side has no version of TLS in common with us",
}


def describe_error(error: ssl.SSLError) -> str:
    """OpenSSL's reason in words, without file and line of its source, and what it means."""
    if isinstance(error, ssl.SSLCertVerificationError):
        meaning = _VERDICTS.get(error.verify_message, "")
        return f"certificate verify failed: {error.verify_message}{f' ({meaning})' if meaning else ''}"
    name = error.reason or str(error)
    meaning = _REASONS.get(name.partition("ALERT_")[2] or name, "")
    return name.replace("_", " ").lower() + (f" ({meaning})" if meaning else "")
