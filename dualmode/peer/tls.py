"""Client-side TLS for peer connections, derived from the settings of the peer listener."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterable
from pathlib import Path

from dualmode.config.settings import TlsSettings
from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.urls import Url


def peer_client_tls(
    group: TlsSettings, fixtures: Path, urls: Iterable[Url], report: Callable[[str], None], server_name: str = ""
) -> tuple[ClientTls, ClientTls]:
    """Return separate TLS configurations for streams and for calls, because httpx modifies its context's ALPN.

    With automatic TLS, peers are not verified, as in etcd. Raises StartError if a file is unusable.
    """
    cert_file = group.client_cert_file or group.cert_file
    key_file = group.client_key_file or group.key_file
    automatic = group.is_automatic and not group.cert_file
    if automatic and any(url.is_tls for url in urls):
        from dualmode.edge.tls.self_signed import self_signed_pair  # Slow to import.

        hosts = [url.host for url in urls if url.is_tls and not url.is_unix]
        now = datetime.datetime.now(datetime.UTC)
        cert_file, key_file = self_signed_pair(fixtures, hosts, now, group.self_signed_validity_years)
    settings = ClientTlsOptions(
        trusted_ca_file=group.trusted_ca_file,
        cert_file=cert_file,
        key_file=key_file,
        server_name=server_name,
        insecure_skip_verify=automatic,
        min_version=group.min_version or "TLS1.2",
        max_version=group.max_version,
        cipher_suites=group.cipher_suites,
        protocols=("http/1.1",),
    )
    return ClientTls(settings, report), ClientTls(settings, report)
