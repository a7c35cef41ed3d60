"""Decides: whether URLs can be bound and told to others."""

from __future__ import annotations

from dualmode.config.checks.registry import Checks, Faults
from dualmode.config.listening import clashes
from dualmode.config.option import BOTH, MEMBER, PROXY, Mode
from dualmode.config.urls import is_bindable
from dualmode.config.values import Values

CHECKS = Checks()
_checks = CHECKS.of


def _bindable(name: str, modes: tuple[Mode, ...]) -> None:
    @_checks(name, modes=modes)
    def _(values: Values) -> Faults:
        # etcd's proxies accept host names in their own flags.
        takes_names = values.source(name).text in ("--listen-addr", "--metrics-addr")
        for url in values[name]:
            if not is_bindable(url) and not (takes_names and url.host):
                everywhere = f"{url.scheme}://0.0.0.0:{url.port}"
                yield f"expected IP in URL for binding ({url}); {everywhere} is all addresses of this machine"


def _advertised(name: str) -> None:
    @_checks(name)
    def _(values: Values) -> Faults:
        for url in values[name]:
            if not url.is_unix and not url.host:
                yield f'--{name} "{url}" must be "host:port" (unexpected empty host ({url}))'


_bindable("listen-peer-urls", MEMBER)
for _name in ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"):
    _bindable(_name, BOTH)
_advertised("initial-advertise-peer-urls")
_advertised("advertise-client-urls")


@_checks("listen-client-urls", modes=BOTH)
def _client_urls(values: Values) -> Faults:
    if not values["listen-client-urls"]:
        yield "--listen-client-urls must name at least one URL"


@_checks("listen-client-urls", "advertise-client-urls")
def _advertise_client_urls(values: Values) -> Faults:
    if values.is_given("listen-client-urls") and not values.is_given("advertise-client-urls"):
        yield "--advertise-client-urls is required when --listen-client-urls is set explicitly"


@_checks("initial-advertise-peer-urls")
def _advertise_peer_urls(values: Values) -> Faults:
    if not values["initial-advertise-peer-urls"]:
        yield "--initial-advertise-peer-urls must name at least one URL"


def _ports(names: tuple[str, ...], modes: tuple[Mode, ...]) -> None:
    @_checks(*names, modes=modes)
    def _(values: Values) -> Faults:
        # Clients' two options are one kind of listener.
        client_urls = values["listen-client-urls"] + values["listen-client-http-urls"]
        yield from clashes([("listen-client-urls", client_urls), *((name, values[name]) for name in names[2:])])


_ports(("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls", "listen-peer-urls"), MEMBER)
_ports(("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"), PROXY)
