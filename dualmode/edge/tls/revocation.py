"""Revocation lists, and the parts of a peer's certificates that they refer to.

A serial number is unique only for one issuer (RFC 5280 section 4.1.2.2), so both identify a certificate. Import this
module only when it is needed, because `cryptography` is slow to import.

A list applies to the certificates of the CA that it names as its issuer, and an indirect list to all CAs. Only the file
is read: there is no OCSP, and no list is downloaded.
"""

from __future__ import annotations

import math
import re
import ssl
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from dualmode.edge.tls.certificates import PARSE_ERRORS, read_certificates
from dualmode.edge.tls.peer_chain import CertificateId, PeerChain
from dualmode.errors import PeerError

_PEM_LIST: Final = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)
_PEM_LIST_BOUNDARY: Final = re.compile(rb"(?:BEGIN|END) X509 CRL|-----(?:BEGIN|END)[ A-Z0-9]*\s*\Z")
#: The stand-in for an issuer name that cannot be read. It matches every issuer, so that no revocation is missed.
_ANY_ISSUER: Final = ""

# `cryptography` warns of unusual names and serial numbers, and clients must not be able to write to the log.
warnings.filterwarnings("ignore", module=re.escape(__name__))


class RevocationList:
    """The certificates that a file revokes. As in etcd, the dates and signatures of its lists are ignored."""

    def __init__(self, data: bytes) -> None:
        """Parse one DER list or any number of PEM lists. Raises ValueError unless all of them are intact."""
        blocks = _PEM_LIST.findall(data)
        if blocks and len(_PEM_LIST_BOUNDARY.findall(data)) != 2 * len(blocks):
            raise ValueError("one of the lists is incomplete")
        #: The issuers that have revoked each serial number.
        self._issuers: dict[int, tuple[str, ...]] = {}
        try:
            for one in [x509.load_pem_x509_crl(block) for block in blocks] or [x509.load_der_x509_crl(data)]:
                for issuer, number in _entries(one):
                    self._issuers[number] = (*self._issuers.get(number, ()), issuer)
        except PARSE_ERRORS as error:
            raise ValueError(str(error)) from error

    def __len__(self) -> int:
        return len(self._issuers)

    @property
    def serials(self) -> list[int]:
        """The revoked serial numbers of all issuers."""
        return list(self._issuers)

    def __contains__(self, certificate: CertificateId) -> bool:
        issuer, number = certificate
        issuers = self._issuers.get(number)
        return issuers is not None and (issuer in issuers or _ANY_ISSUER in (issuer, *issuers))


def _entries(revoked: x509.CertificateRevocationList) -> Iterator[CertificateId]:
    issuer = _issuer_of(revoked)
    with suppress(x509.ExtensionNotFound, *PARSE_ERRORS):
        if revoked.extensions.get_extension_for_class(x509.IssuingDistributionPoint).value.indirect_crl:
            issuer = _ANY_ISSUER  # The list covers the certificates of other CAs.
    return ((issuer, entry.serial_number) for entry in revoked)


def _issuer_of(signed: x509.Certificate | x509.CertificateRevocationList) -> str:
    try:
        return normalized_name(signed.issuer)
    except PARSE_ERRORS:
        return _ANY_ISSUER


def normalized_name(name: x509.Name) -> str:
    """Return a name without the differences in case, spacing and encoding that RFC 5280 ignores."""
    parts = [f"{part.oid.dotted_string}={' '.join(str(part.value).split())}" for part in name]
    return ",".join(sorted(part.casefold() for part in parts))


def read_chain(verified: Sequence[Any], sent: Sequence[Any]) -> PeerChain:
    """Describe a peer's chain, given the certificates that were verified and all that it sent.

    Each is an `_ssl.Certificate`, or the DER bytes that `ssl`'s public methods return.
    Raises PeerError if a verified certificate cannot be read. The others prove nothing, so unreadable ones are skipped.
    """
    try:
        chain = dict(map(_read, verified))
    except (ssl.SSLError, *PARSE_ERRORS) as error:
        raise PeerError(f"TLS: a certificate in the client's chain cannot be read: {error}") from None
    expires_at = min(chain.values(), default=math.inf)
    for certificate in sent:
        if certificate not in verified:
            with suppress(ssl.SSLError, *PARSE_ERRORS):
                chain.setdefault(*_read(certificate))
    signers = [one if isinstance(one, bytes) else ssl.PEM_cert_to_DER_cert(one.public_bytes()) for one in verified]
    return PeerChain(tuple(chain), expires_at, frozenset(map(ca_identity, signers)))


@lru_cache(maxsize=64)
def ca_identity(der: bytes) -> bytes:
    """Return a digest of a CA certificate's subject and key, which stay the same when it is renewed."""
    try:
        ca = x509.load_der_x509_certificate(der)
        key = ca.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        return sha256(normalized_name(ca.subject).encode(errors="replace") + key).digest()
    except PARSE_ERRORS:
        return sha256(der).digest()


@lru_cache(maxsize=8)
def ca_identities(bundle: bytes) -> frozenset[bytes]:
    """Return the `ca_identity` of each certificate in a PEM file."""
    return frozenset(ca_identity(one.public_bytes(Encoding.DER)) for one in read_certificates(bundle))


def _read(certificate: Any) -> tuple[CertificateId, float]:
    """Return a certificate's identity and its expiry time in Unix seconds.

    Each parser refuses some certificates that OpenSSL verifies: `cryptography` those that are not strict DER, and `ssl`
    those with alternative names that are not UTF-8.
    """
    try:
        if isinstance(certificate, bytes):
            parsed = x509.load_der_x509_certificate(certificate)
        else:
            parsed = x509.load_pem_x509_certificate(certificate.public_bytes().encode())
        return (_issuer_of(parsed), parsed.serial_number), parsed.not_valid_after_utc.timestamp()
    except PARSE_ERRORS:
        if isinstance(certificate, bytes):
            raise
        fields = certificate.get_info()
        return (_ANY_ISSUER, int(fields["serialNumber"], 16)), float(ssl.cert_time_to_seconds(fields["notAfter"]))
