"""The /metrics endpoint, which reads each bound metric at scrape time, and the metrics that both modes have."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from dualmode.errors import CODE_NAMES
from dualmode.rpc.counters import MethodCounters
from dualmode.rpc.method_table import MethodTable
from dualmode.runtime import platform
from dualmode.runtime.lazy_imports import import_in_thread
from dualmode.status.catalogue import FAMILIES
from dualmode.status.prometheus_text import Labels, Value, render
from dualmode.status.responses import HttpResponse, Query

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

#: Metric names, each with a function that returns its current value.
Bindings = dict[str, Callable[[], Value]]


def rpc_bindings(table: MethodTable) -> Bindings:
    """Return the gRPC metrics of the methods in `table`."""
    rows: list[tuple[Labels, MethodCounters]] = [
        ((entry.method.kind.value, entry.method.service, entry.method.name), entry.counters)
        for entry in table.entries.values()
    ]
    return {
        "grpc_server_started_total": lambda: {labels: counters.started for labels, counters in rows},
        "grpc_server_handled_total": lambda: {
            (*labels, name): counters.handled(code) for labels, counters in rows for code, name in CODE_NAMES.items()
        },
        "grpc_server_msg_received_total": lambda: {labels: counters.messages_received for labels, counters in rows},
        "etcd_network_client_grpc_received_bytes_total": lambda: sum(counters.received_bytes for _, counters in rows),
        "etcd_network_client_grpc_sent_bytes_total": lambda: sum(counters.sent_bytes for _, counters in rows),
        "grpc_server_msg_sent_total": lambda: {labels: counters.messages_sent for labels, counters in rows},
    }


class MetricsPage:
    """A server's metrics. Components bind value functions at start-up, and each scrape calls them."""

    def __init__(self, *extra_sources: Callable[[], str]) -> None:
        """Create an empty page. Each function in `extra_sources` returns additional text in Prometheus' format."""
        self._bindings: Bindings = {}
        self._extra_sources = extra_sources
        self._refreshers: list[Callable[[], Awaitable[None]]] = []

    def bind(self, bindings: Bindings) -> None:
        """Register metrics. Each name must be in the catalogue and may be bound only once."""
        for name, read in bindings.items():
            assert name in FAMILIES, f"{name} is not in the catalogue"
            assert name not in self._bindings, f"{name} is bound twice"
            self._bindings[name] = read

    def before_scrape(self, refresh: Callable[[], Awaitable[None]]) -> None:
        """Register a short asynchronous step to run before each scrape, for values that cannot be read immediately."""
        self._refreshers.append(refresh)

    async def scrape(self, query: Query, names_prefixes: bool = True) -> HttpResponse:
        """Run the steps registered with `before_scrape`, then render the metrics."""
        for refresh in self._refreshers:
            await refresh()
        return self.response(names_prefixes)

    def response(self, names_prefixes: bool = True) -> HttpResponse:
        """Render the bound metrics, in the catalogue's order. Those that name key prefixes can be left out."""
        shown = [name for name, family in FAMILIES.items() if names_prefixes or "prefix" not in family.labels]
        parts = [render(FAMILIES[name], self._bindings[name]()) for name in shown if name in self._bindings]
        parts += [text() for text in self._extra_sources]
        return HttpResponse(200, "".join(parts).encode(), CONTENT_TYPE)


def process_page() -> MetricsPage:
    """Return a metrics endpoint with the process metrics bound. The server binds the others."""
    metrics = MetricsPage(ProcessPage().render)
    metrics.before_scrape(partial(import_in_thread, "prometheus_client"))
    metrics.bind(process_bindings())
    return metrics


def process_bindings() -> Bindings:
    """Return the file descriptor metrics under etcd's names."""
    return {
        "os_fd_used": platform.open_descriptor_count,
        "os_fd_limit": platform.descriptor_limit,
    }


class ProcessPage:
    """The process_* and python_* metrics, in a private registry that leaves the default one to the host program."""

    def __init__(self) -> None:
        self._registry: CollectorRegistry | None = None

    def render(self) -> str:
        from prometheus_client import generate_latest  # deferred until the first scrape

        if self._registry is None:
            self._registry = _process_registry()
        return generate_latest(self._registry).decode()


def _process_registry() -> CollectorRegistry:
    from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector

    registry = CollectorRegistry()
    for collector in (ProcessCollector, PlatformCollector, GCCollector):
        collector(registry=registry)
    return registry
