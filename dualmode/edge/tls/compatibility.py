"""Explanations for certificates that Go accepts and OpenSSL rejects.

OpenSSL is stricter than Go in a few ways that Python's `ssl` module cannot turn off, and its error codes often point
away from the cause. These checks only produce text for the log and for `dualmode certs show`. OpenSSL alone decides
whether a certificate is accepted.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from dualmode.edge.tls.certificates import PARSE_ERRORS

_MIN_RSA_BITS: Final = 2048
_NETSCAPE_TYPE: Final = x509.ObjectIdentifier("2.16.840.1.113730.1.1")
#: The bits of nsCertType for a TLS client and a TLS server, in the byte after the DER header of the bit string.
_NETSCAPE_CLIENT: Final = 0x80
_NETSCAPE_SERVER: Final = 0x40
_NETSCAPE_BITS_OFFSET: Final = 3

_Extension = TypeVar("_Extension", bound=x509.ExtensionType)


def find_problems(certificate: x509.Certificate, others: Sequence[x509.Certificate]) -> list[str]:
    """Return the reasons why OpenSSL rejects `certificate` or the certificates that it signed, each with its remedy.

    `others` are the remaining certificates of its file and the trusted CAs, as far as they are known.
    """
    problems: list[str] = []
    with suppress(*PARSE_ERRORS):  # OpenSSL reports malformed certificates
        problems.extend(_key_problems(certificate))
        problems.extend(_purpose_problems(certificate))
        problems.extend(_issuer_problems(certificate, others))
        problems.extend(_duplicate_name_problems(certificate, others))
        # OpenSSL does not check the signature of a root.
        if (weak_hash := obsolete_hash(certificate)) and certificate.subject != certificate.issuer:
            problems.append(f"OpenSSL rejects its {weak_hash} signature; reissue it with SHA-256")
    return problems


def obsolete_hash(certificate: x509.Certificate) -> str:
    """Return the name of the signature's hash if it is too weak to be verified, and otherwise ""."""
    with suppress(*PARSE_ERRORS):
        if (algorithm := certificate.signature_hash_algorithm) is not None and algorithm.name in ("sha1", "md5"):
            return algorithm.name.upper()
    return ""


def _key_problems(certificate: x509.Certificate) -> Iterator[str]:
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey) and key.key_size < _MIN_RSA_BITS:
        yield (
            f"OpenSSL rejects its {key.key_size}-bit RSA key; reissue it with a key of at least {_MIN_RSA_BITS} bits"
        )


def _purpose_problems(certificate: x509.Certificate) -> Iterator[str]:
    purposes = _extension(certificate, x509.ExtendedKeyUsage)
    is_client = purposes is None or ExtendedKeyUsageOID.CLIENT_AUTH in purposes
    is_server = purposes is None or ExtendedKeyUsageOID.SERVER_AUTH in purposes
    if (
        purposes is not None
        and ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in purposes
        and not (is_client and is_server)
    ):
        yield (
            "OpenSSL does not accept anyExtendedKeyUsage in place of clientAuth or serverAuth; "
            "reissue it with those extended key usages"
        )
    if _is_ca(certificate):
        return
    usage = _extension(certificate, x509.KeyUsage)
    if is_client and usage is not None and not (usage.digital_signature or usage.key_agreement):
        yield (
            "OpenSSL rejects it as a client certificate because its key usage lacks digitalSignature; "
            "reissue it with that key usage"
        )
    for extension in certificate.extensions:
        if extension.oid == _NETSCAPE_TYPE:
            bits = int.from_bytes(extension.value.public_bytes()[_NETSCAPE_BITS_OFFSET:][:1])
            for role, is_wanted, bit in (
                ("client", is_client, _NETSCAPE_CLIENT),
                ("server", is_server, _NETSCAPE_SERVER),
            ):
                if is_wanted and not bits & bit:
                    yield f"OpenSSL rejects it as a {role} certificate because of nsCertType; reissue it without one"


def _issuer_problems(certificate: x509.Certificate, others: Sequence[x509.Certificate]) -> Iterator[str]:
    if is_signed_by(certificate, certificate):
        return
    identifier = _extension(certificate, x509.AuthorityKeyIdentifier)
    issuers = [other for other in others if is_signed_by(certificate, other)]
    if identifier is not None:
        if issuers and not any(_identifies(identifier, issuer) for issuer in issuers):
            yield (
                "OpenSSL does not find its CA because its authority key identifier names another serial number or key "
                "ID, as happens when the CA certificate is renewed; reissue it from the current CA certificate"
            )
    elif certificate.subject == certificate.issuer:
        yield (
            "OpenSSL treats it as self-signed because it has the same subject as its CA and no authority key "
            "identifier; reissue it with another subject or with authorityKeyIdentifier=keyid"
        )
    elif issuers and _has_namesake(issuers[0], others):
        yield (
            "several trusted CAs have the same subject as its issuer, and OpenSSL tries only one of them; "
            "reissue it with authorityKeyIdentifier=keyid"
        )


def _duplicate_name_problems(certificate: x509.Certificate, others: Sequence[x509.Certificate]) -> Iterator[str]:
    if _is_ca(certificate) and _has_namesake(certificate, others):
        yield (
            "several CAs have the same subject, so OpenSSL may reject certificates from them that have no authority "
            "key identifier; issue certificates with authorityKeyIdentifier=keyid, or give each CA its own subject"
        )


def _has_namesake(ca: x509.Certificate, others: Sequence[x509.Certificate]) -> bool:
    """Return whether another CA has the same subject and a different key."""
    return any(
        other.subject == ca.subject and _is_ca(other) and other.public_key() != ca.public_key() for other in others
    )


def _identifies(identifier: x509.AuthorityKeyIdentifier, issuer: x509.Certificate) -> bool:
    key_id = _extension(issuer, x509.SubjectKeyIdentifier)
    if key_id is not None and identifier.key_identifier not in (None, key_id.digest):
        return False
    return identifier.authority_cert_serial_number in (None, issuer.serial_number)


def is_signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether `certificate` names `issuer`, and has a signature by its key."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (InvalidSignature, TypeError):
        return False
    except (ValueError, UnsupportedAlgorithm):
        # The names or key types differ, or the hash is obsolete, as in old self-signed CAs, which OpenSSL accepts.
        return certificate is issuer and certificate.subject == certificate.issuer
    return True


def _is_ca(certificate: x509.Certificate) -> bool:
    constraints = _extension(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def _extension(certificate: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
