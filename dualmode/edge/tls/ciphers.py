"""Translation of etcd's cipher suite and TLS version names to OpenSSL's.

etcd uses Go's names, which are those of the IANA registry. TLS 1.3 suites are accepted and ignored, because neither Go
nor Python's `ssl` module can select among them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from dualmode.errors import StartError
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import ssl
else:  # not loaded unless TLS is used
    ssl = lazily("ssl")

OPENSSL_NAMES: Final = {
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
}
TLS13_NAMES: Final = frozenset({"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"})
#: Suites that etcd still accepts in a list but that OpenSSL no longer provides.
OBSOLETE_NAMES: Final = frozenset(
    {
        "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_RSA_WITH_RC4_128_SHA",
        "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
        "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    }
)

#: Maps option values to the names in `ssl.TLSVersion`.
VERSIONS: Final = {"TLS1.2": "TLSv1_2", "TLS1.3": "TLSv1_3"}


def openssl_ciphers(names: Iterable[str]) -> str:
    """Return an OpenSSL cipher list without TLS 1.3 and obsolete suites. Raises StartError for an unknown name."""
    chosen = []
    for name in names:
        if name in OPENSSL_NAMES:
            chosen.append(OPENSSL_NAMES[name])
        elif name not in TLS13_NAMES | OBSOLETE_NAMES:
            raise StartError(f'unexpected TLS cipher suite "{name}"')
    return ":".join(chosen)


def tls_version(name: str) -> ssl.TLSVersion | None:
    """Return the version for "TLS1.2" or "TLS1.3", or None for "". Raises StartError for any other name."""
    if not name:
        return None
    if name not in VERSIONS:
        raise StartError(f"unexpected TLS version {name!r}, it must be TLS1.2 or TLS1.3")
    return ssl.TLSVersion[VERSIONS[name]]
