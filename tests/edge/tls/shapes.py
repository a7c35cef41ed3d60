"""Client certificate shapes that occur in practice, each with the CA bundle that should verify it."""

from __future__ import annotations

import ssl
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_USAGES = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement"),
    *("key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
)
IS_CA = x509.BasicConstraints(ca=True, path_length=None)
CLIENT_AUTH = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
SERVER_AUTH = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
ANY_PURPOSE = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE])
NETSCAPE_SERVER = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.16.840.1.113730.1.1"), b"\x03\x02\x06\x40")


def key_usage(*usages: str) -> x509.KeyUsage:
    return x509.KeyUsage(**{name: name in usages for name in _USAGES})


@dataclass(frozen=True)
class Issued:
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: Any

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return self.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    @property
    def key_id(self) -> x509.AuthorityKeyIdentifier:
        """The extension that identifies this CA by its key."""
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())


def issue(
    name: str,
    issuer: Issued | None,
    *extensions: x509.ExtensionType,
    key: Any = None,
    valid: timedelta = timedelta(1),
    serial_number: int = 0,
) -> Issued:
    """Issue a certificate that expires after `valid`. Without an issuer it is self-signed."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    attribute = (NameOID.COMMON_NAME, name) if name else (NameOID.ORGANIZATION_NAME, "nameless")
    subject, now = x509.Name([x509.NameAttribute(*attribute)]), datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=issuer.certificate.subject if issuer else subject,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=serial_number or x509.random_serial_number(),
        not_valid_before=now - timedelta(days=2),
        not_valid_after=now + valid,
    ).add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=extension is IS_CA)
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


@dataclass(frozen=True)
class Shape:
    """A client's chain, leaf first, and the CAs that the server trusts."""

    chain: Sequence[Issued]
    trusted: Sequence[Issued]
    #: Whether etcd accepts it.
    is_valid: bool = True
    #: For a shape that only OpenSSL rejects: a phrase from the explanation.
    difference: str = ""

    def write(self, directory: Path) -> tuple[str, str, str]:
        """Write the chain, the key and the CA bundle, and return their paths."""
        directory.mkdir(parents=True, exist_ok=True)
        chain, key, bundle = (directory / name for name in ("chain.pem", "key.pem", "ca.pem"))
        chain.write_bytes(b"".join(one.pem for one in self.chain))
        key.write_bytes(self.chain[0].key_pem)
        bundle.write_bytes(b"".join(one.pem for one in self.trusted))
        return str(chain), str(key), str(bundle)

    def client_context(self, directory: Path) -> ssl.SSLContext:
        """Return a context that presents the chain, however weak, and does not verify the server."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_cert_chain(*self.write(directory)[:2])
        return context


def _leaf(*extensions: x509.ExtensionType, name: str = "alice", **options: Any) -> Callable[[Issued], Shape]:
    return lambda ca: Shape([issue(name, ca, *extensions, **options)], [ca])


@cache
def shapes() -> dict[str, Shape]:
    """Return the table. Each shape has its own CA name, so one bundle can hold the CAs of all shapes."""

    def reissued(ca: Issued, *extensions: x509.ExtensionType, **options: Any) -> Issued:
        return issue(ca.certificate.subject.rfc4514_string().removeprefix("CN="), None, *extensions, **options)

    def under(*extensions: x509.ExtensionType, **options: Any) -> Callable[[Issued], Shape]:
        return lambda ca: _leaf()(reissued(ca, *extensions, **options))

    def same_subject(ca: Issued, *extensions: x509.ExtensionType) -> Shape:
        return _leaf(*extensions, name=ca.certificate.subject.rfc4514_string().removeprefix("CN="))(ca)

    def same_name(ca: Issued, *extensions: x509.ExtensionType) -> Shape:
        """The signing CA is in the middle, so it is not tried first in either search order."""
        return Shape([issue("alice", ca, *extensions)], [reissued(ca, IS_CA), ca, reissued(ca, IS_CA)])

    def intermediate(ca: Issued, is_sent: bool, is_trusted: bool, valid: timedelta = timedelta(1)) -> Shape:
        middle = issue(f"below {ca.certificate.serial_number}", ca, IS_CA, valid=valid)
        return Shape([issue("alice", middle), *[middle] * is_sent], [middle if is_trusted else ca])

    def renewed(ca: Issued, names_serial: bool) -> Shape:
        issuer, serial = [x509.DirectoryName(ca.certificate.issuer)], ca.certificate.serial_number
        key_id = x509.AuthorityKeyIdentifier(ca.key_id.key_identifier, issuer, serial) if names_serial else ca.key_id
        return Shape([issue("alice", ca, key_id)], [reissued(ca, IS_CA, key=ca.key)])

    def pinned(ca: Issued) -> Shape:
        itself = reissued(ca, CLIENT_AUTH)
        return Shape([itself], [itself])

    strong, weak, past = rsa.generate_private_key(65537, 2048), rsa.generate_private_key(65537, 1024), timedelta(-1)
    accepted: dict[str, Callable[[Issued], Shape]] = {
        "P-256": _leaf(CLIENT_AUTH, key_usage("digital_signature")),
        "P-521": _leaf(key=ec.generate_private_key(ec.SECP521R1())),
        "Ed25519": _leaf(key=ed25519.Ed25519PrivateKey.generate()),
        "RSA 2048": _leaf(CLIENT_AUTH, key_usage("digital_signature", "key_encipherment"), key=strong),
        "no usage extensions": _leaf(),
        "leaf marked as a CA": _leaf(IS_CA),
        "self-signed and trusted": pinned,
        "intermediate sent": lambda ca: intermediate(ca, is_sent=True, is_trusted=False),
        "only the intermediate trusted": lambda ca: intermediate(ca, is_sent=False, is_trusted=True),
        "subject of its CA, with key ID": lambda ca: same_subject(ca, ca.key_id),
        "CAs with one name, with key ID": lambda ca: same_name(ca, ca.key_id),
        "CA renewed with its key": lambda ca: renewed(ca, names_serial=False),
        "expired copy of the CA in the bundle": lambda ca: Shape(
            [issue("alice", ca)], [reissued(ca, IS_CA, key=ca.key, valid=past), ca]
        ),
    }
    invalid: dict[str, Callable[[Issued], Shape]] = {
        "expired": _leaf(valid=past),
        "server usage only": _leaf(SERVER_AUTH),
        "forged issuer": lambda ca: Shape([issue("alice", reissued(ca, IS_CA))], [ca]),
        "forged issuer and subject": lambda ca: Shape([reissued(ca)], [ca]),
        "intermediate missing": lambda ca: intermediate(ca, is_sent=False, is_trusted=False),
        "intermediate expired": lambda ca: intermediate(ca, is_sent=True, is_trusted=False, valid=past),
        "CA expired": under(IS_CA, valid=past),
        "CA without basic constraints": under(),
        "CA that may not sign": under(IS_CA, key_usage("digital_signature")),
    }
    different: dict[str, tuple[Callable[[Issued], Shape], str]] = {
        "subject of its CA": (same_subject, "same subject as its CA"),
        "CAs with one name": (same_name, "CAs have the same subject"),
        "CA renewed, serial in key ID": (lambda ca: renewed(ca, names_serial=True), "authority key identifier"),
        "key usage without signing": (
            _leaf(CLIENT_AUTH, key_usage("key_encipherment", "data_encipherment"), key=strong),
            "digitalSignature",
        ),
        "any extended key usage": (_leaf(ANY_PURPOSE), "anyExtendedKeyUsage"),
        "CA with any extended key usage": (under(IS_CA, ANY_PURPOSE), "anyExtendedKeyUsage"),
        "Netscape server type": (_leaf(CLIENT_AUTH, NETSCAPE_SERVER), "nsCertType"),
        "RSA 1024": (_leaf(key=weak), "2048 bits"),
        "CA with RSA 1024": (under(IS_CA, key=weak), "2048 bits"),
    }

    def ca_for(name: str) -> Issued:
        return issue(name.replace(",", ""), None, IS_CA)

    return (
        {name: make(ca_for(name)) for name, make in accepted.items()}
        | {name: replace(make(ca_for(name)), is_valid=False) for name, make in invalid.items()}
        | {name: replace(make(ca_for(name)), difference=phrase) for name, (make, phrase) in different.items()}
    )


def with_three_letter_country() -> bytes:
    """Return a key and a certificate such as cfssl issues, about which `cryptography` warns."""
    key, now = issue("key", None).key, datetime.now(UTC)
    with warnings.catch_warnings(action="ignore"):
        name = x509.Name([x509.NameAttribute(NameOID.COUNTRY_NAME, "USA", _validate=False)])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=365))
    pair = Issued(builder.sign(key, hashes.SHA256()), key)
    return pair.key_pem + pair.pem
