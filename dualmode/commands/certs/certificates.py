"""Generation of a CA, and of certificates for servers, members and users.

All new keys are ECDSA on P-256, which every client supports. An existing CA may have another kind of key.
"""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dualmode.commands.certs.hosts import general_name
from dualmode.edge.tls.certificates import read_certificates

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey

DEFAULT_DAYS: Final = 365
MAX_DAYS: Final = 3650
#: How much longer a CA is valid than its first certificates, so that it can renew them.
CA_EXTRA_DAYS: Final = 3650
ORGANIZATION: Final = "dualmode development"
#: Allows for clock skew between machines.
_BACKDATED: Final = datetime.timedelta(minutes=5)
SERVER: Final = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
CLIENT: Final = (ExtendedKeyUsageOID.CLIENT_AUTH,)
#: The names of RFC 5280 section 4.2.1.12. Other purposes are shown as numbers.
_PURPOSES: Final = {
    ExtendedKeyUsageOID.SERVER_AUTH: "serverAuth",
    ExtendedKeyUsageOID.CLIENT_AUTH: "clientAuth",
    ExtendedKeyUsageOID.CODE_SIGNING: "codeSigning",
    ExtendedKeyUsageOID.EMAIL_PROTECTION: "emailProtection",
    ExtendedKeyUsageOID.TIME_STAMPING: "timeStamping",
    ExtendedKeyUsageOID.OCSP_SIGNING: "OCSPSigning",
    ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE: "anyExtendedKeyUsage",
}


@dataclass(frozen=True, slots=True)
class Pair:
    """A certificate and its key."""

    certificate: x509.Certificate
    key: PrivateKey

    @property
    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return self.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )


def make_ca(now: datetime.datetime, days: int) -> Pair:
    """Create a self-signed CA. It may have one intermediate CA, so that it can cross-sign its successor."""
    key = ec.generate_private_key(ec.SECP256R1())
    # During a rotation, two CAs are trusted. Some verifiers try only the first that has the issuer's subject.
    name = _name(
        f"dualmode development CA {x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest[:4].hex()}"
    )
    return Pair(_sign_ca(_builder(name, name, key, now, days), key, path_length=1), key)


def can_cross_sign(authority: x509.Certificate) -> bool:
    """Return whether verifiers accept an intermediate CA below `authority`."""
    try:
        constraints = authority.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return False
    return constraints.path_length != 0 and authority.subject == authority.issuer


def cross_sign(authority: Pair, successor: Pair, now: datetime.datetime) -> x509.Certificate:
    """Return the intermediate certificate with which those of `successor` are valid under `authority` too."""
    days = (successor.certificate.not_valid_after_utc - now).days
    builder = _builder(successor.certificate.subject, authority.certificate.subject, successor.key, now, days)
    return _sign_ca(builder.add_extension(_key_id(authority), critical=False), authority.key, path_length=0)


def sign_revocations(
    issuer: x509.Name, key: PrivateKey, entries: Iterable[x509.RevokedCertificate], now: datetime.datetime
) -> bytes:
    """Return a revocation list as PEM."""
    next_update = now + datetime.timedelta(days=MAX_DAYS)
    builder = x509.CertificateRevocationListBuilder(issuer, now - _BACKDATED, next_update, [], list(entries))
    return builder.sign(key, _hash(key)).public_bytes(serialization.Encoding.PEM)


def load_pair(certificate_pem: bytes, key_pem: bytes) -> Pair:
    """Return a key with its certificate, which may be one of several. Raises ValueError if none matches."""
    if not (certificates := read_certificates(certificate_pem)):
        raise ValueError("there is no PEM certificate")
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except TypeError:
        raise ValueError("the key is encrypted; decrypt it with `openssl pkey`") from None
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError("there is no PEM key of a supported kind") from None
    matching = [one for one in certificates if one.public_key() == key.public_key()]
    if not matching or not isinstance(key, PrivateKey):
        raise ValueError("the key does not belong to the certificate")
    return Pair(max(matching, key=lambda one: one.not_valid_after_utc), key)


def issue(
    authority: Pair,
    common_name: str,
    hosts: Iterable[str],
    purposes: Sequence[x509.ObjectIdentifier],
    now: datetime.datetime,
    days: int,
) -> Pair:
    """Issue a certificate. Raises ValueError for an invalid name.

    A server's has `hosts`, a user's has the user name as `common_name`, and an anonymous client's has neither.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    builder = (
        _builder(_name(common_name), authority.certificate.subject, key, now, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(_key_id(authority), critical=False)
    )
    names = [general_name(host) for host in dict.fromkeys(hosts)]
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return Pair(builder.sign(authority.key, _hash(authority.key)), key)


def is_issued_by(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Return whether the CA signed the certificate."""
    try:
        certificate.verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def intermediates(certificate: x509.Certificate, authorities: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return the `authorities` between a certificate and its root. Of a renewed one, the latest counts."""
    issuer = max(
        (one for one in authorities if is_issued_by(one, certificate)),
        key=lambda one: one.not_valid_after_utc,
        default=None,
    )
    if issuer is None or issuer.subject == issuer.issuer:
        return []
    return [issuer, *intermediates(issuer, [one for one in authorities if one != issuer])]


def describe(certificate: x509.Certificate, now: datetime.datetime) -> list[tuple[str, str]]:
    """Return the main properties of a certificate as (label, text) rows."""
    rows = [
        ("subject", certificate.subject.rfc4514_string()),
        ("issuer", certificate.issuer.rfc4514_string()),
        ("valid", f"{_day(certificate.not_valid_before_utc)} to {_day(certificate.not_valid_after_utc)}"),
        ("serial", f"{certificate.serial_number:x}"),
        ("SHA-256", certificate.fingerprint(hashes.SHA256()).hex(":")),
    ]
    if not certificate.not_valid_before_utc <= now <= certificate.not_valid_after_utc:
        rows[2] = ("valid", f"{rows[2][1]} (not currently valid)")
    for extension in certificate.extensions:
        rows += _describe_extension(extension.value)
    return rows


def _describe_extension(value: x509.ExtensionType) -> list[tuple[str, str]]:
    if isinstance(value, x509.SubjectAlternativeName):
        return [("hosts", ", ".join(str(name.value) for name in value))]
    if isinstance(value, x509.ExtendedKeyUsage):
        return [("for", ", ".join(_PURPOSES.get(purpose, purpose.dotted_string) for purpose in value))]
    if isinstance(value, x509.BasicConstraints):
        return [("authority", "yes")] if value.ca else []
    return []


def _builder(
    subject: x509.Name, issuer: x509.Name, key: PrivateKey, now: datetime.datetime, days: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _sign_ca(builder: x509.CertificateBuilder, key: PrivateKey, path_length: int) -> x509.Certificate:
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
    return builder.add_extension(_usage(signs_certificates=True), critical=True).sign(key, _hash(key))


def _key_id(authority: Pair) -> x509.AuthorityKeyIdentifier:
    """Return the extension that strict verifiers require. CAs derive their identifiers in different ways."""
    try:
        own = authority.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


def _hash(key: PrivateKey) -> hashes.SHA256 | None:
    return None if isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey) else hashes.SHA256()


def _usage(signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _name(common_name: str) -> x509.Name:
    organization = x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION)
    if not common_name:
        return x509.Name([organization])
    return x509.Name([organization, x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _day(moment: datetime.datetime) -> str:
    return moment.strftime("%Y-%m-%d")
