"""Adding certificates to a file of revocation lists. There is no I/O here."""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable, Sequence
from typing import Final

from cryptography import x509

from dualmode.commands.certs.certificates import Pair, sign_revocations
from dualmode.edge.tls.revocation import RevocationList

_LIST: Final = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)


def read_lists(content: bytes) -> list[x509.CertificateRevocationList]:
    """Return the revocation lists in a file. Raises ValueError if it is damaged."""
    RevocationList(content)
    return [x509.load_pem_x509_crl(one) for one in _LIST.findall(content)] or [x509.load_der_x509_crl(content)]


def with_revoked(
    content: bytes, certificates: Iterable[x509.Certificate], authorities: Sequence[Pair], now: datetime.datetime
) -> bytes:
    """Return a file with one list for each issuer, which has the entries of `content` and the `certificates`.

    Members ignore a list's signature, so the last of the `authorities` signs for an issuer whose key is lost.
    """
    entries = {authorities[-1].certificate.subject: dict[int, x509.RevokedCertificate]()}
    for one in read_lists(content) if content else ():
        entries.setdefault(one.issuer, {}).update({entry.serial_number: entry for entry in one})
    for certificate in certificates:
        entry = x509.RevokedCertificateBuilder(certificate.serial_number, now).build()
        entries.setdefault(certificate.issuer, {}).setdefault(certificate.serial_number, entry)
    keys = {pair.certificate.subject: pair.key for pair in authorities}
    return b"".join(
        sign_revocations(issuer, keys.get(issuer, authorities[-1].key), listed.values(), now)
        for issuer, listed in entries.items()
    )
