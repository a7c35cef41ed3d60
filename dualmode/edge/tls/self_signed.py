"""The self-signed certificate of `--auto-tls`, stored in the data directory and replaced once it has expired.

As in etcd, it is an ECDSA certificate for the listen hosts, under `<data-dir>/fixtures`. It uses P-256 rather than
etcd's P-521, because every client supports it and a handshake costs a fifth as much.
"""

from __future__ import annotations

import datetime
import ipaddress
from collections.abc import Iterable
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dualmode.edge.tls.certificates import read_certificates
from dualmode.errors import StartError
from dualmode.runtime.directories import make_private_directory, write_durably

_YEAR = datetime.timedelta(days=365)


def self_signed_pair(
    directory: Path, hosts: Iterable[str], now: datetime.datetime, validity_years: int = 1
) -> tuple[str, str]:
    """Return the paths of `cert.pem` and `key.pem`, which are generated if missing or expired. Raises StartError."""
    cert_file, key_file = directory / "cert.pem", directory / "key.pem"
    if cert_file.exists() and key_file.exists() and not _has_expired(cert_file, now):
        return str(cert_file), str(key_file)
    if validity_years < 1:
        raise StartError(f"self-signed-cert-validity is {validity_years}, it must be at least one year")
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _certificate(key, hosts, now, validity_years)
    try:
        make_private_directory(directory)
        key_bytes = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        cert_file.unlink(missing_ok=True)  # After a crash, it must not remain beside the new key.
        write_durably(key_file, key_bytes, 0o600)
        write_durably(cert_file, certificate.public_bytes(serialization.Encoding.PEM), 0o644)
    except OSError as error:
        raise StartError(
            f"{error.filename or directory}: cannot save the self-signed certificate: {error.strerror}"
        ) from error
    return str(cert_file), str(key_file)


def _has_expired(cert_file: Path, now: datetime.datetime) -> bool:
    try:
        return any(one.not_valid_after_utc < now for one in read_certificates(cert_file.read_bytes())[:1])
    except OSError:  # Loading the file reports this.
        return False


def _certificate(
    key: ec.EllipticCurvePrivateKey, hosts: Iterable[str], now: datetime.datetime, validity_years: int
) -> x509.Certificate:
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "etcd")])
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(minutes=5))  # allow for clock skew
        .not_valid_after(now + validity_years * _YEAR)
        .add_extension(
            x509.SubjectAlternativeName([_general_name(host) for host in dict.fromkeys(hosts)]), critical=False
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .sign(key, hashes.SHA256())
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
