"""`dualmode certs show`, which prints the certificates that OpenSSL loads from a file, and checks them."""

from __future__ import annotations

import datetime
import ssl
import sys
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509

from dualmode.commands.certs.certificates import describe, is_issued_by
from dualmode.ctl.command_line.flags import UsageError
from dualmode.edge.tls import file_errors
from dualmode.edge.tls.bundles import limiting_ca, needed_chain
from dualmode.edge.tls.certificates import irregularities, read_certificates
from dualmode.edge.tls.compatibility import find_problems, obsolete_hash


def show(words: Sequence[str], ca: str) -> None:
    """Print a file's certificates. Raises ValueError if one is expired or untrusted, and UsageError."""
    if len(words) != 1 or not Path(words[0]).is_file():
        raise UsageError("certs show requires the path of one existing file")
    certificates, trusted = _read(words[0]), _read(ca) if ca else []
    is_trusted = not ca or _may_be_trusted(certificates[0], certificates[1:], trusted)
    now = datetime.datetime.now(datetime.UTC)
    for certificate in certificates:
        problems = find_problems(certificate, [*certificates, *trusted])
        if not is_trusted and certificate is certificates[0]:
            problems.append(f"no CA in {ca} has signed it; add its CA to that file, or reissue it")
        for label, value in describe(certificate, now) + [("problem", problem) for problem in problems]:
            print(f"{label + ':':10} {value}")
        if certificate is not certificates[-1]:
            print()
    if not is_trusted:
        raise ValueError(f"{words[0]} is not trusted by {ca}")
    needed = needed_chain(certificates, trusted) or certificates
    for file, one in [(words[0], one) for one in needed] + [(ca, limiting_ca(trusted, needed)) for _ in trusted[:1]]:
        if now > one.not_valid_after_utc:
            raise ValueError(f"{file}: {one.subject.rfc4514_string()} has expired")
        if now < one.not_valid_before_utc:
            raise ValueError(f"{file}: {one.subject.rfc4514_string()} is not valid yet; check the clocks")


def _may_be_trusted(
    certificate: x509.Certificate, intermediates: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]
) -> bool:
    """Return whether a chain leads from `certificate` to a trusted CA."""
    reached = [certificate]
    for one in reached:  # It grows as issuers are found.
        if one in trusted or any(_may_have_signed(ca, one) for ca in trusted):
            return True
        reached += [issuer for issuer in intermediates if issuer not in reached and _may_have_signed(issuer, one)]
    return False


def _may_have_signed(ca: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Return whether `certificate` comes from `ca`. With an obsolete hash, only the names can be compared."""
    return certificate.issuer == ca.subject if obsolete_hash(certificate) else is_issued_by(ca, certificate)


def _read(file: str) -> list[x509.Certificate]:
    pem = Path(file).read_bytes()
    for message in irregularities(file, pem):
        print(f"warning: {message}", file=sys.stderr)
    if not (certificates := read_certificates(pem)):
        raise ValueError(f"{file}: {file_errors.of_certificates(pem) or 'contains no PEM certificate that is intact'}")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(file)
    except ssl.SSLError:
        raise ValueError(f"{file}: OpenSSL refuses the whole file, because one of its blocks is damaged") from None
    return certificates
