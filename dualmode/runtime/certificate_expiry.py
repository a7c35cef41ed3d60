"""When and how the log and the diagnosis announce that a certificate expires."""

from __future__ import annotations

from typing import Final

#: An automatic CA commonly renews when a third of the lifetime is left. This matches conf/alerts.yml.
_NOTICE_SHARE: Final = 0.2


def notice_seconds(lifetime_seconds: float, max_seconds: float) -> float:
    """Return how long before a certificate's expiry to warn, such that a renewal always ends the warning."""
    return min(max_seconds, _NOTICE_SHARE * lifetime_seconds)


def describe_remaining(seconds: float) -> str:
    """Return the time until an expiry, in days or, on the last day, in hours."""
    return f"{seconds / 86_400:.1f} days" if seconds >= 86_400 else f"{seconds / 3600:.1f} hours"


def describe_expired_issuer(subject: str, file: str) -> str:
    """Return the message for an expired intermediate CA, if it is not known which CAs the other side trusts."""
    return (
        f"the intermediate CA {subject} in {file} has expired, so only clients that trust that CA itself can connect; "
        "if all do, remove it from the file, and otherwise replace it"
    )


def self_signed_remedy(file: str) -> str:
    """Return how to renew `file` if it is the certificate that --auto-tls has generated, and otherwise ""."""
    if not file.endswith("fixtures/client/cert.pem"):
        return ""
    return (
        f"a start replaces the certificate of --auto-tls once it has expired or you have deleted {file}; give clients "
        "that trust it the new one"
    )
