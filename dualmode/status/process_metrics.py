"""Process metrics: prometheus-client's standard collectors, and etcd's file descriptor gauges."""

from __future__ import annotations

import resource
from functools import partial
from typing import TYPE_CHECKING

from dualmode.runtime import platform
from dualmode.runtime.lazy_imports import import_in_thread
from dualmode.status.metrics import MetricsPage
from dualmode.status.rpc_metrics import Bindings

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry


def process_page() -> MetricsPage:
    """Return a metrics endpoint with the process metrics bound. The server binds the others."""
    metrics = MetricsPage(ProcessPage().render)
    metrics.look_first(partial(import_in_thread, "prometheus_client"))
    metrics.bind(process_bindings())
    return metrics


def process_bindings() -> Bindings:
    """Return the file descriptor metrics under etcd's names."""
    return {
        "os_fd_used": platform.open_descriptor_count,
        "os_fd_limit": lambda: resource.getrlimit(resource.RLIMIT_NOFILE)[0],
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
