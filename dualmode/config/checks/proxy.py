"""Consistency checks of the proxy's options."""

from __future__ import annotations

import sys
from typing import Final

from dualmode.config import tcp_mode
from dualmode.config.checks.registry import Checks, Errors
from dualmode.config.option import PROXY
from dualmode.config.resolve import advertised_by_proxy, member_peer_urls, proxy_discovery_url
from dualmode.config.values import Values
from dualmode.errors import StartError
from dualmode.urls import parse_address

CHECKS = Checks()
_checks = CHECKS.of


@_checks("endpoints", "initial-cluster", "discovery", "discovery-srv", "initial-advertise-peer-urls", modes=PROXY)
def _somewhere_to_forward(values: Values) -> Errors:
    if not (values["endpoints"] or values["discovery-srv"] or proxy_discovery_url(values) or member_peer_urls(values)):
        yield "--endpoints must name at least one member"


@_checks("discovery", "endpoints", "initial-cluster", "discovery-srv", modes=PROXY)
def _discovery_url(values: Values) -> Errors:
    url = proxy_discovery_url(values)
    if url and not url.startswith(("http://", "https://")):
        yield f"--discovery must be an http or https URL, not {url!r}"


@_checks("endpoints", "listen-client-urls", modes=PROXY)
def _no_loop(values: Values) -> Errors:
    own = {url.address for url in values["listen-client-urls"]}
    for url in values["endpoints"]:
        if url.address in own:
            yield f"endpoint {url} is this proxy's own listen address"


@_checks("cache-bytes", "share-watches", "namespace", modes=PROXY)
def _cache_needs_watches(values: Values) -> Errors:
    if values["cache-bytes"] and not values["share-watches"]:
        yield "--cache-bytes requires --share-watches, which invalidates cached responses"
    if values["cache-bytes"] and values["namespace"]:
        yield "--cache-bytes cannot be used with --namespace"


@_checks("proxy-user", modes=PROXY)
def _own_user(values: Values) -> Errors:
    name, _, password = values["proxy-user"].partition(":")
    if values["proxy-user"] and not (name and password):
        yield "--proxy-user must be NAME:PASSWORD"


@_checks("user-credentials", "client-cert-auth", "trusted-ca-file", modes=PROXY)
def _credentials_need_certificates(values: Values) -> Errors:
    if values["user-credentials"] and not (values["client-cert-auth"] or values["trusted-ca-file"]):
        yield "--user-credentials needs --client-cert-auth and --trusted-ca-file: users are named by certificates"


@_checks("advertise-client-url", modes=PROXY)
def _advertised_by_proxy(values: Values) -> Errors:
    for address in values["advertise-client-url"]:
        try:
            parse_address(address)
        except StartError as error:
            yield f"invalid advertise-client-url: {error}"


@_checks("resolver-prefix", "resolver-ttl", "advertise-client-url", "advertise-client-urls", modes=PROXY)
def _resolver(values: Values) -> Errors:
    prefix, ttl_seconds = values["resolver-prefix"], values["resolver-ttl"]
    if prefix and ttl_seconds < 1:
        yield f"invalid resolver-ttl {ttl_seconds}"
    if ttl_seconds and not prefix:
        yield f'invalid resolver-prefix "{prefix}"'
    if prefix and not advertised_by_proxy(values):
        yield 'invalid advertise-client-url ""'


_OF_TCP_MODE: Final = ("mode", *tcp_mode.REFUSED, "listen-client-urls", "listen-metrics-urls", "endpoints")


@_checks(*_OF_TCP_MODE, "discovery", "discovery-srv", "initial-cluster", "initial-advertise-peer-urls", modes=PROXY)
def _tcp_mode(values: Values) -> Errors:
    if values["mode"] == "tcp":
        yield from tcp_mode.errors(values)


_LISTENERS: Final = ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls")
_MAX_WORKERS: Final = 256


@_checks("workers", *_LISTENERS, modes=PROXY)
def _workers(values: Values) -> Errors:
    if not 1 <= values["workers"] <= _MAX_WORKERS:
        yield f"--workers must be between 1 and {_MAX_WORKERS}"
    elif values["workers"] > 1:
        if not sys.platform.startswith("linux"):
            yield "--workers above 1 requires Linux, whose SO_REUSEPORT distributes connections among processes"
        for url in (url for name in _LISTENERS for url in values[name] if url.is_unix or not url.port):
            yield f"--workers above 1 cannot share {url}: listen on a fixed TCP port"


@_checks("retry-delay", modes=PROXY)
def _retry_delay(values: Values) -> Errors:
    if values["retry-delay"] <= 0:
        yield "--retry-delay must be greater than 0"
