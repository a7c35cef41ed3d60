"""The host names and addresses in certificates."""

from __future__ import annotations

import ipaddress
import re
from contextlib import suppress
from typing import Final

from cryptography import x509

_URL: Final = re.compile(r"(?:[A-Za-z]+://)?(?:\[(?P<address>[^]]+)\]|(?P<name>[^:/]+))(?::\d+)?/?")
#: A wildcard stands for the whole first label. A last label of digits makes a mistyped address, not a name.
_NAME: Final = re.compile(r"(?:\*\.)?(?:[a-z0-9_][a-z0-9_-]{0,62}\.)*(?!\d+$)[a-z0-9_][a-z0-9_-]{0,62}")


def parse_host(text: str) -> str:
    """Return the name or address in `text`, which may be a URL. Raises ValueError if no connection could match it."""
    url = _URL.fullmatch(text)
    host = ((url["address"] or url["name"]) if url else text).lower()
    with suppress(ValueError):
        return str(ipaddress.ip_address(host.partition("%")[0] if ":" in host else host))
    if not _NAME.fullmatch(name := host.removesuffix(".")):
        raise ValueError(
            f"{text!r} is no host name or address; separate hosts with commas, and write international names in "
            "their xn-- form"
        )
    return name


def hosts_of(certificate: x509.Certificate) -> list[str]:
    """Return the hosts that a certificate is valid for, without those that no connection could match."""
    hosts = []
    with suppress(x509.ExtensionNotFound):
        for name in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value:
            with suppress(ValueError):
                host = str(name.value).lower()
                if type(name) is type(general_name(host)) and parse_host(host) == host:
                    hosts.append(host)
    return hosts


def general_name(host: str) -> x509.GeneralName:
    """Return `host` as an IP address if it is one, and otherwise as a DNS name."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
