"""When and how the log and the diagnosis announce that a certificate expires."""

from __future__ import annotations

from typing import Final

#: An automatic CA commonly renews when a third of the lifetime is left. These match conf/alerts.yml.
_NOTICE_SHARE: Final = 0.2
_ALERT_SECONDS: Final = 14 * 86_400

#: Matches the result of `client_label`.
CLIENT_LABEL_PATTERN: Final = "client certificate -?[0-9A-F]+"
CLIENT_REMEDY: Final = (
    "Renew the client's certificate, and then restart the client, since an open connection keeps the old certificate."
)


def notice_seconds(lifetime_seconds: float, max_seconds: float) -> float:
    """Return how long before a certificate's expiry to warn, such that a renewal always ends the warning."""
    return min(max_seconds, _NOTICE_SHARE * lifetime_seconds)


def is_due(remaining_seconds: float, lifetime_seconds: float) -> bool:
    """Return whether a certificate is so close to its expiry, or past it, that a finding and an alert report it."""
    return remaining_seconds < notice_seconds(lifetime_seconds, _ALERT_SECONDS)


def client_label(serial_number: int) -> str:
    """Return what stands for a client's certificate in the place of a file name."""
    return f"client certificate {serial_number:X}"


def describe_expiry(remaining_seconds: float) -> str:
    """Return "has expired", or a phrase such as "expires in 3.0 days"."""
    if remaining_seconds >= 86_400:
        return f"expires in {remaining_seconds / 86_400:.1f} days"
    return f"expires in {remaining_seconds / 3600:.1f} hours" if remaining_seconds > 0 else "has expired"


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
