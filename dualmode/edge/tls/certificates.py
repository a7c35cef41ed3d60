"""Reading of certificates and revocation lists.

Import this module only when it is needed: `cryptography` is slow to import, and a server without TLS never uses it.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable
from contextlib import suppress

from cryptography import x509
from cryptography.x509.oid import NameOID

from dualmode.edge.tls.host_names import is_valid_for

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
    """Return whether a DER certificate is valid for any of the host names or addresses, as a client would check."""
    try:
        names = x509.load_der_x509_certificate(der).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return False
    patterns = names.value.get_values_for_type(x509.DNSName)
    addresses = set(map(str, names.value.get_values_for_type(x509.IPAddress)))
    return any(is_valid_for(host, patterns, addresses) for host in hosts)


def common_name(pem: bytes) -> str:
    """Return the common name of a PEM certificate, or "" if it has none."""
    names = x509.load_pem_x509_certificate(pem).subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[0].value) if names else ""


def revoked_numbers(revocation_list: bytes) -> frozenset[int]:
    """Return the serial numbers in a PEM or DER revocation list. As in etcd, the list's dates are ignored.

    A PEM file may contain one list per CA. Raises ValueError if the data is not a revocation list.
    """
    blocks = _PEM_LIST.findall(revocation_list)
    lists = [x509.load_pem_x509_crl(block) for block in blocks] or [x509.load_der_x509_crl(revocation_list)]
    return frozenset(entry.serial_number for one in lists for entry in one)
