"""Validation of listen and advertise URLs."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence

from dualmode.config.checks.registry import Checks, Errors
from dualmode.config.option import BOTH, MEMBER, PROXY, Mode
from dualmode.config.urls import is_bindable
from dualmode.config.values import Values
from dualmode.urls import Url

#: One kind of listener: the name of its option, and its URLs.
Listeners = tuple[str, Sequence[Url]]

CHECKS = Checks()
_checks = CHECKS.of


def _bindable(name: str, modes: tuple[Mode, ...]) -> None:
    @_checks(name, modes=modes)
    def _(values: Values) -> Errors:
        # etcd's proxies accept host names in their own flags.
        takes_names = values.source(name).text in ("--listen-addr", "--metrics-addr")
        for url in values[name]:
            if not is_bindable(url) and not (takes_names and url.host):
                everywhere = f"{url.scheme}://0.0.0.0:{url.port}"
                yield f"expected IP in URL for binding ({url}); use {everywhere} to listen on all interfaces"


def _advertised(name: str) -> None:
    @_checks(name)
    def _(values: Values) -> Errors:
        for url in values[name]:
            if not url.is_unix and not url.host:
                yield f'--{name} "{url}" must be "host:port" (unexpected empty host ({url}))'


_bindable("listen-peer-urls", MEMBER)
for _name in ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"):
    _bindable(_name, BOTH)
_advertised("initial-advertise-peer-urls")
_advertised("advertise-client-urls")


@_checks("listen-client-urls", modes=BOTH)
def _client_urls(values: Values) -> Errors:
    if not values["listen-client-urls"]:
        yield "--listen-client-urls must name at least one URL"


@_checks("listen-client-urls", "advertise-client-urls")
def _advertise_client_urls(values: Values) -> Errors:
    if values.is_given("listen-client-urls") and not values.is_given("advertise-client-urls"):
        yield "--advertise-client-urls is required when --listen-client-urls is set explicitly"


@_checks("initial-advertise-peer-urls")
def _advertise_peer_urls(values: Values) -> Errors:
    if not values["initial-advertise-peer-urls"]:
        yield "--initial-advertise-peer-urls must name at least one URL"


def _ports(names: tuple[str, ...], modes: tuple[Mode, ...]) -> None:
    @_checks(*names, modes=modes)
    def _(values: Values) -> Errors:
        # Both client options count as one kind of listener.
        client_urls = values["listen-client-urls"] + values["listen-client-http-urls"]
        yield from _port_conflicts([("listen-client-urls", client_urls), *((name, values[name]) for name in names[2:])])


_ports(("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls", "listen-peer-urls"), MEMBER)
_ports(("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"), PROXY)


def _port_conflicts(listeners: Sequence[Listeners]) -> Iterator[str]:
    """Yield an error for each pair of URLs that cannot both be bound. One option's http and https URLs may overlap."""
    wanted = [(option, url) for option, urls in listeners for url in urls]
    for number, (option, url) in enumerate(wanted):
        for other_option, other in wanted[:number]:
            if _overlap(url, other) and (option != other_option or url.address != other.address):
                yield f"--{other_option} {other} and --{option} {url} use the same port; change one of them"


def _overlap(one: Url, other: Url) -> bool:
    if one.is_unix or other.is_unix:
        return one.is_unix and other.is_unix and one.path == other.path
    if one.port != other.port or one.port == 0:
        return False
    hosts = {_host(one), _host(other)}
    return len(hosts) == 1 or "::" in hosts or ("0.0.0.0" in hosts and not any(":" in host for host in hosts))  # noqa: S104


def _host(url: Url) -> str:
    """Return the normalised host of `url`. `localhost` is bound as 127.0.0.1."""
    try:
        return str(ipaddress.ip_address(url.host))
    except ValueError:
        return "127.0.0.1" if url.host == "localhost" else url.host
