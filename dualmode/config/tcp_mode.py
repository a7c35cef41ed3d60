"""The options that apply to the TCP gateway (`dualmode proxy --mode tcp`), which inspects no traffic.

An option that promises protection, key rewriting or a local response is refused, because ignoring it would mislead the
operator. Other inapplicable options produce a warning.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dualmode.config.resolve import member_peer_urls, proxy_discovery_url
from dualmode.config.values import Values

_CALLS: Final = "the gateway does not inspect requests"
_TLS: Final = "the gateway does not terminate TLS; the members verify their clients"
_NO_HTTP: Final = "the gateway serves no HTTP on its client port"

#: The options that are refused unless they have their default value, with the reason.
REFUSED: Final = {
    "proxy": "the gateway cannot tell writes from reads",
    "namespace": _CALLS,
    "audit-log": _CALLS,
    "resolver-prefix": _CALLS,
    "user-credentials": _CALLS,
    "max-requests-per-second": _CALLS,
    "max-bytes-per-second": _CALLS,
    "host-whitelist": _CALLS,
    "cors": _CALLS,
    "cert-file": _TLS,
    "key-file": _TLS,
    "auto-tls": _TLS,
    "client-cert-auth": _TLS,
    "client-crl-file": _TLS,
    "enforce-revocation": _TLS,
    "client-cert-allowed-cn": _TLS,
    "client-cert-allowed-hostname": _TLS,
    "listen-client-http-urls": _NO_HTTP,
}

#: The options that the gateway uses.
_APPLICABLE: Final = frozenset(
    """
    mode endpoints discovery-srv discovery-srv-name insecure-discovery retry-delay proxy-dial-timeout
    proxy-write-timeout workers
    listen-client-urls listen-metrics-urls socket-reuse-port config-file name data-dir proxy help version
    log-level log-format log-outputs enable-log-rotation log-rotation-config-json debug
""".split()  # noqa: SIM905
)
#: The options that only the gateway uses.
_ONLY_TCP: Final = frozenset({"retry-delay"})


def errors(values: Values) -> Iterator[str]:
    """Yield the configuration errors of a proxy with `--mode tcp`."""
    for name, reason in REFUSED.items():
        if _is_enabled(name, values):
            shown = "--proxy readonly" if name == "proxy" else f"--{name}"
            yield f"{shown} cannot be used with --mode tcp: {reason}"
    for name in ("listen-client-urls", "listen-metrics-urls"):
        for url in values[name]:
            if url.is_tls:
                yield f"--{name} {url} cannot be used with --mode tcp, which does not terminate TLS: write http://{url.address}"
    if member_peer_urls(values) or proxy_discovery_url(values):
        yield "--mode tcp needs --endpoints or --discovery-srv: it cannot discover members through peers"


def _is_enabled(name: str, values: Values) -> bool:
    value = values[name]
    if name == "proxy":
        return bool(value == "readonly")
    if name in ("host-whitelist", "cors"):
        return bool(value) and "*" not in value
    return bool(value)


def has_no_effect(name: str, values: Values) -> bool:
    """Return whether an option has no effect in the proxy mode that `values` selects."""
    if values["mode"] == "tcp":
        return name not in _APPLICABLE and name not in REFUSED
    return name in _ONLY_TCP
