"""Decides: what certificates and revocation lists say.

Imported by those who ask, when they ask: the library behind it takes longer to load than all of the edge, and most
listeners never read a certificate themselves.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Iterable
from contextlib import suppress

from cryptography import x509
from cryptography.x509.oid import NameOID

_PEM_LIST = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)
_PEM_CERTIFICATE = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----(.*?)-----END", re.DOTALL)


def read_certificates(pem: bytes) -> list[x509.Certificate]:
    """Return the certificates in a PEM file, skipping blocks that cannot be parsed."""
    found = []
    for block in _PEM_CERTIFICATE.findall(pem):
        with suppress(ValueError, x509.InvalidVersion):
            found.append(x509.load_der_x509_certificate(base64.b64decode(block)))
    return found


def is_for_any(der: bytes, hosts: Iterable[str]) -> bool:
    """Whether a certificate is for one of these names and addresses, as a client that connects there would judge."""
    try:
        names = x509.load_der_x509_certificate(der).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return False
    patterns = names.value.get_values_for_type(x509.DNSName)
    addresses = set(map(str, names.value.get_values_for_type(x509.IPAddress)))
    return any(_as_address(host) in addresses or any(_matches(pattern, host) for pattern in patterns) for host in hosts)


def _as_address(host: str) -> str:
    try:
        return str(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        return ""


def _matches(pattern: str, host: str) -> bool:
    """Letter case says nothing, and `*` stands for the first label whole (RFC 6125 section 6.4.3)."""
    wanted, given = (name.lower().removesuffix(".").split(".") for name in (pattern, host))
    if wanted[0] == "*" and len(wanted) > 1 and given[0]:
        wanted[0] = given[0]
    return wanted == given


def common_name(pem: bytes) -> str:
    """Of a certificate; empty when it has none."""
    names = x509.load_pem_x509_certificate(pem).subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[0].value) if names else ""


def revoked_numbers(revocation_list: bytes) -> frozenset[int]:
    """Serial numbers on a list, PEM or DER. Like etcd we look at the numbers, not at the list's dates.

    A PEM file may hold several, one for each authority. Raises ValueError for what is no list."""
    blocks = _PEM_LIST.findall(revocation_list)
    lists = [x509.load_pem_x509_crl(block) for block in blocks] or [x509.load_der_x509_crl(revocation_list)]
    return frozenset(entry.serial_number for one in lists for entry in one)
