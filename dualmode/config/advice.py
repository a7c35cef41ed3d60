"""Decides: what is said of options that work as they are given, and are seldom meant so."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from dualmode.config.features import IDLE_GATES, parse_gates
from dualmode.config.given import Given
from dualmode.config.kinds import DURATION
from dualmode.config.option import Mode
from dualmode.config.resolve import bcrypt_cost
from dualmode.config.urls import is_origin
from dualmode.config.values import Values
from dualmode.limits import HTTP2_CONCURRENT_STREAMS

#: `$(hostname)` of an environment file, `$(POD_IP)` of a pod without that variable, `{{ name }}` of a template.
_PLACEHOLDER: Final = re.compile(r"\$[({]\w|\{\{")
#: A scheme or path, a wildcard, or a port: requests are looked up by the name alone.
_NO_HOST: Final = re.compile(r"[/*]|^[^:]*:[0-9]*$")
#: In nanoseconds. Nobody means less; who writes 5 into the file, as etcd takes it, may mean seconds.
_MICROSECOND: Final = 1_000
_EVERYWHERE: Final = ("0.0.0.0", "::")  # noqa: S104
#: What is served over TLS only, by the listeners that it is for.
_CLIENT_TLS: Final = (
    "cert-file",
    "key-file",
    "auto-tls",
    "client-cert-auth",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
)
_PEER_TLS: Final = (
    "peer-cert-file",
    "peer-key-file",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
)


def advice(values: Values, mode: Mode) -> Iterator[str]:
    """A line for each, with its source. `values` are without faults."""
    for one in values.given():
        if has_placeholder(one):
            yield f"{one.source}: {one.text} holds a placeholder that nobody has filled in"
        if one.option.kind is DURATION and 0 < values[one.option.name] < _MICROSECOND:
            yield f"{one.source}: {one.text} is next to nothing; a number alone counts nanoseconds: write 10s or 100ms"
    if values["mode"] != "tcp":  # which tells what it takes nothing from
        yield from _of_listeners(values)
    if mode is Mode.MEMBER:
        yield from _without_tls(values, ("listen-peer-urls",), _PEER_TLS)
        yield from _of_member(values)
    else:
        yield from _of_proxy(values)


def has_placeholder(one: Given) -> bool:
    """Whether somebody was to put another text there. Passwords may look like it."""
    return not one.option.is_secret and _PLACEHOLDER.search(one.text) is not None


def _of_listeners(values: Values) -> Iterator[str]:
    yield from _without_tls(values, ("listen-client-urls", "listen-client-http-urls"), _CLIENT_TLS)
    for origin in values["cors"]:
        if not is_origin(origin):
            yield f"{values.source('cors')}: {origin} matches no origin; write one such as https://example.org:8080"
    for name in values["host-whitelist"]:
        if name != "*" and _NO_HOST.search(name):
            yield f"{values.source('host-whitelist')}: {name} lets nobody in: write a name without scheme, port and *"
    if values["max-concurrent-streams"] > HTTP2_CONCURRENT_STREAMS:
        yield f"{values.source('max-concurrent-streams')}: never more than {HTTP2_CONCURRENT_STREAMS} are open at once"


def _without_tls(values: Values, listeners: tuple[str, ...], names: tuple[str, ...]) -> Iterator[str]:
    """Whoever asks for certificates believes that nobody comes in without one."""
    plain = [str(url) for name in listeners for url in values[name] if not url.is_tls]
    given = [str(values.source(name)) for name in names if values.is_given(name) and values[name]]
    if plain and given:
        yield f"{', '.join(given)}: of no effect at {', '.join(plain)}, where there is no TLS"


def _of_member(values: Values) -> Iterator[str]:
    source = values.source
    for name in ("advertise-client-urls", "initial-advertise-peer-urls"):
        for url in values[name]:
            if url.host in _EVERYWHERE:
                yield f"{source(name)}: {url} tells others to connect to themselves: name an address of this machine"
    for gate in parse_gates(values["feature-gates"]):
        if gate in IDLE_GATES:
            yield f"{source('feature-gates')}: {gate} is accepted and does nothing"
    if values["bcrypt-cost"] != (used := bcrypt_cost(values)):
        yield f"{source('bcrypt-cost')}: bcrypt knows no cost of {values['bcrypt-cost']}: {used} is used"


def _of_proxy(values: Values) -> Iterator[str]:
    plain = [str(url) for url in values["endpoints"] if not url.is_tls]
    is_named = values.is_given("endpoints") and values["mode"] != "tcp"
    if plain and is_named and (values["cacert"] or values["cert"]):
        yield f"--cacert and --cert have no effect for {', '.join(plain)}; write https:// to connect with TLS"
    if values.is_given("unknown-users") and not values["user-credentials"]:
        yield f"{values.source('unknown-users')} does nothing without --user-credentials, which says who is known"
