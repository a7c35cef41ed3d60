"""The rules by which `certs create` and `setup` name and replace certificates. There is no I/O here."""

from __future__ import annotations

import datetime
import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from cryptography import x509

from dualmode.commands.certs.certificates import is_issued_by
from dualmode.commands.certs.hosts import hosts_of
from dualmode.edge.tls.peer_chain import CertificateId
from dualmode.edge.tls.revocation import RevocationList, normalized_name

#: Restricted because the common name becomes part of a file name.
_USER: Final = re.compile(r"(?!\.+$)[A-Za-z0-9_@+.-]{1,64}")
#: The common names of the members' certificates. The first opens the peer port, and the second can log in.
MEMBER_NAMES: Final = ("peer", "server")


def check_user(name: str) -> str:
    """Return `name`. Raises ValueError if no user's certificate may have it."""
    if not _USER.fullmatch(name):
        raise ValueError(f"{name!r}: use 1 to 64 letters, digits or the characters _@+.-")
    if name in MEMBER_NAMES:
        raise ValueError(f"{name!r} is the name in the members' own certificates; choose another one")
    return name


def identity(certificate: x509.Certificate) -> CertificateId:
    """Return the issuer and the serial number, by which a revocation list names a certificate."""
    return normalized_name(certificate.issuer), certificate.serial_number


def reason_to_replace(
    certificate: x509.Certificate,
    hosts: Iterable[str],
    trusted: Sequence[x509.Certificate],
    revoked: RevocationList | Collection[CertificateId],
    now: datetime.datetime,
) -> str:
    """Return why a certificate for `hosts` must be issued again, or "" if it can stay."""
    begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if identity(certificate) in revoked:
        return "was revoked"
    if not any(is_issued_by(ca, certificate) for ca in trusted):
        return "came from another CA"
    if now > ends:
        return "had expired"
    if now < begins:
        return "was not valid yet"
    if ends - now < (ends - begins) / 3:
        return "was in the last third of its life"
    if missing := [host for host in hosts if host not in hosts_of(certificate)]:
        return f"lacked {', '.join(missing)}"
    return ""
