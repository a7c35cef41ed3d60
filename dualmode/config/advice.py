"""Warnings about option values that are valid but probably not what the user meant."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from dualmode.config.features import IGNORED_GATES, parse_gates
from dualmode.config.given import RawValue, hint
from dualmode.config.ineffective import HarmlessNotice, graded
from dualmode.config.kinds import DURATION
from dualmode.config.option import Mode
from dualmode.config.resolve import bcrypt_cost
from dualmode.config.settings import LOG_STREAMS
from dualmode.config.urls import is_origin
from dualmode.config.values import Values
from dualmode.limits import HTTP2_CONCURRENT_STREAMS
from dualmode.runtime.log_rotation import DEFAULTS as ROTATION_DEFAULTS
from dualmode.runtime.log_rotation import parse_rotation

#: An unexpanded placeholder, such as `$(hostname)`, `${POD_IP}` or `{{ name }}`.
_PLACEHOLDER: Final = re.compile(r"\$[({]\w|\{\{")
#: A scheme, path, wildcard or port. The host whitelist matches bare host names only.
_NOT_A_HOST: Final = re.compile(r"[/*]|^[^:]*:[0-9]*$")
#: In nanoseconds. A shorter duration is probably a bare number in the YAML file that was meant as seconds.
_MICROSECOND: Final = 1_000
_WILDCARD_HOSTS: Final = ("0.0.0.0", "::")  # noqa: S104
#: Options that affect only TLS listeners.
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
    """Yield a warning, with its source, for each suspicious value. `values` must have passed validation."""
    for raw in values.given():
        if has_placeholder(raw):
            yield f"{raw.source}: {raw.text} contains an unexpanded placeholder"
    yield from _unitless_durations(values)
    yield from _log_rotation_warnings(values)
    if values["mode"] != "tcp":  # TCP mode reports its unused options separately
        yield from _listener_warnings(values)
    if mode is Mode.MEMBER:
        yield from _without_tls(values, ("listen-peer-urls",), _PEER_TLS)
        yield from _member_warnings(values)
    else:
        yield from _proxy_warnings(values)


def ineffective(values: Values) -> Iterator[str]:
    """Yield the warnings about a member's options that its diagnosis shows too, because they do not do what was meant.

    Deliberate set-ups are left out, such as etcd's tuning options, or a plaintext listener beside one with TLS.
    """
    for option in values.given_options():
        source = values.source(option.name)
        if not option.ignored and Mode.MEMBER not in option.modes and source.kind != "environment":
            yield graded(f"{source} has no effect on a member", option.name)
    # An origin or a host that matches nothing admits fewer callers, never more.
    for check in (_unitless_durations, _log_rotation_warnings, _access_warnings):
        yield from map(HarmlessNotice, check(values))
    client_listeners = ("listen-client-urls", "listen-client-http-urls")
    if not any(url.is_tls for name in (*client_listeners, "listen-metrics-urls") for url in values[name]):
        yield from _without_tls(values, client_listeners, _CLIENT_TLS)
    if not any(url.is_tls for url in values["listen-peer-urls"]):
        yield from _without_tls(values, ("listen-peer-urls",), _PEER_TLS)


def _unitless_durations(values: Values) -> Iterator[str]:
    for raw in values.given():
        if raw.option.kind is DURATION and 0 < values[raw.option.name] < _MICROSECOND:
            yield f"{raw.source}: {raw.text} is under 1 microsecond; a bare number means nanoseconds, so add a unit"


def has_placeholder(raw: RawValue) -> bool:
    """Return whether the value contains an unexpanded placeholder. Secrets are exempt, since they may look like one."""
    return not raw.option.is_secret and _PLACEHOLDER.search(raw.text) is not None


def _log_rotation_warnings(values: Values) -> Iterator[str]:
    name = "log-rotation-config-json"
    if not values["enable-log-rotation"]:
        if values.is_given(name):
            yield f"{values.source(name)} has no effect without --enable-log-rotation"
        return
    if LOG_STREAMS.issuperset(values["log-outputs"]):
        yield f"{values.source('enable-log-rotation')} has no effect, because --log-outputs names no file"
    for key in parse_rotation(values[name])[1]:  # etcd accepts unknown keys.
        yield f"{values.source(name)}: the key {key} is ignored{hint(key, list(ROTATION_DEFAULTS))}"


def _listener_warnings(values: Values) -> Iterator[str]:
    yield from _without_tls(values, ("listen-client-urls", "listen-client-http-urls"), _CLIENT_TLS)
    yield from _access_warnings(values)
    if values["max-concurrent-streams"] > HTTP2_CONCURRENT_STREAMS:
        yield f"{values.source('max-concurrent-streams')}: capped at the maximum of {HTTP2_CONCURRENT_STREAMS}"


def _access_warnings(values: Values) -> Iterator[str]:
    for origin in values["cors"]:
        if not is_origin(origin):
            yield f"{values.source('cors')}: {origin} matches no origin; write one such as https://example.org:8080"
    for name in values["host-whitelist"]:
        if name != "*" and _NOT_A_HOST.search(name):
            yield f"{values.source('host-whitelist')}: {name} matches no host; omit schemes, ports and wildcards"


def _without_tls(values: Values, listeners: tuple[str, ...], names: tuple[str, ...]) -> Iterator[str]:
    """Warn if TLS options are set but a listener has no TLS, since clients there need no certificate."""
    plain = [str(url) for name in listeners for url in values[name] if not url.is_tls]
    given = [str(values.source(name)) for name in names if values.is_given(name) and values[name]]
    if plain and given:
        yield f"{', '.join(given)}: no effect on {', '.join(plain)}, where TLS is not used"


def _member_warnings(values: Values) -> Iterator[str]:
    source = values.source
    is_default = not values.is_given("advertise-client-urls") or source("advertise-client-urls").kind == "packaged"
    if is_default and values.is_given("listen-client-urls") and source("listen-client-urls").kind != "packaged":
        urls = ",".join(map(str, values["advertise-client-urls"]))
        yield f"{source('listen-client-urls')} is set, but --advertise-client-urls is not; advertising {urls}"
    for name in ("advertise-client-urls", "initial-advertise-peer-urls"):
        for url in values[name]:
            if url.host in _WILDCARD_HOSTS:
                yield f"{source(name)}: {url} is a wildcard address; advertise an address that others can reach"
    for gate in parse_gates(values["feature-gates"]):
        if gate in IGNORED_GATES:
            yield f"{source('feature-gates')}: {gate} is accepted but has no effect"
    if values["bcrypt-cost"] != (used := bcrypt_cost(values)):
        yield f"{source('bcrypt-cost')}: {values['bcrypt-cost']} is outside bcrypt's range of 4 to 31; using {used}"


def _proxy_warnings(values: Values) -> Iterator[str]:
    plain = [str(url) for url in values["endpoints"] if not url.is_tls]
    has_explicit_endpoints = values.is_given("endpoints") and values["mode"] != "tcp"
    if plain and has_explicit_endpoints and (values["cacert"] or values["cert"]):
        yield f"--cacert and --cert have no effect for {', '.join(plain)}; write https:// to connect with TLS"
    if values.is_given("unknown-users") and not values["user-credentials"]:
        yield f"{values.source('unknown-users')} has no effect without --user-credentials"
