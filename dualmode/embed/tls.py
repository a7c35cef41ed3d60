"""Derive an embedded member's URL schemes from its TLS options, and refuse TLS options that would have no effect.

`dualmode member` follows its URLs, as etcd does, and ignores TLS files for `http://`. The URLs of an embedded member
are usually chosen automatically, so they follow the files instead.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from dualmode.config.redaction import redacted
from dualmode.errors import StartError


@dataclass(frozen=True)
class Side:
    """The names of the URL and TLS options of the client listeners or the peer listeners."""

    urls: str
    certificate: str
    automatic: str
    others: tuple[str, ...]


CLIENTS: Final = Side(
    "listen_client_urls",
    "cert_file",
    "auto_tls",
    (
        "key_file",
        "trusted_ca_file",
        "client_cert_auth",
        "client_crl_file",
        "client_cert_allowed_cn",
        "client_cert_allowed_hostname",
    ),
)
PEERS: Final = Side(
    "listen_peer_urls",
    "peer_cert_file",
    "peer_auto_tls",
    (
        "peer_key_file",
        "peer_trusted_ca_file",
        "peer_client_cert_auth",
        "peer_crl_file",
        "peer_cert_allowed_cn",
        "peer_cert_allowed_hostname",
    ),
)


def scheme_of(options: Mapping[str, Any], side: Side) -> str:
    """Return `https` or `http` for an automatic URL. Raises `StartError` for a TLS option without a certificate."""
    if options.get(side.certificate) or options.get(side.automatic):
        return "https"
    if idle := _given(options, side.others):
        raise StartError(f"{idle} needs TLS: also set {side.certificate} and its key, or {side.automatic}=True")
    return "http"


def check_urls(options: Mapping[str, Any], side: Side, urls: Sequence[str]) -> None:
    """Raise `StartError` if a TLS option is set but none of the given `urls` uses TLS."""
    idle = _given(options, (side.certificate, side.automatic, *side.others))
    if idle and not any(url.strip().startswith(("https://", "unixs://")) for url in urls):
        raise StartError(f"{idle} needs TLS, and {side.urls} has no URL with https: {', '.join(map(redacted, urls))}")


def _given(options: Mapping[str, Any], names: Sequence[str]) -> str:
    return next((name for name in names if options.get(name)), "")


def client_files(options: Mapping[str, Any], self_signed: str) -> dict[str, Any]:
    """Return the default TLS arguments for a client of the member with these `options`.

    `self_signed` is the path of the certificate that `auto_tls` generates.
    """
    if not options.get("cert_file"):
        return {"ca_file": self_signed} if options.get("auto_tls") else {}
    files = {"ca_file": options.get("trusted_ca_file") or options["cert_file"]}
    if options.get("client_cert_auth") or options.get("trusted_ca_file"):
        prefix = "client_" if options.get("client_cert_file") else ""
        files |= {"cert_file": options[f"{prefix}cert_file"], "key_file": options[f"{prefix}key_file"]}
    return files
