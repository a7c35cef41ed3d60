"""Does: what the operating system knows of this process, as prometheus-client collects it, and etcd's two names."""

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
    """A metrics page that has the process on it; who serves binds the rest."""
    metrics = MetricsPage(ProcessPage().render)
    metrics.look_first(partial(import_in_thread, "prometheus_client"))
    metrics.bind(process_bindings())
    return metrics


def process_bindings() -> Bindings:
    """Descriptors under etcd's names."""
    return {
        "os_fd_used": platform.open_descriptor_count,
        "os_fd_limit": lambda: resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    }


class ProcessPage:
    """process_* and python_*, in the text format. From a registry of its own: the default one is for who embeds us."""

    def __init__(self) -> None:
        self._registry: CollectorRegistry | None = None

    def render(self) -> str:
        from prometheus_client import generate_latest  # for the first scrape, not for the start

        if self._registry is None:
            self._registry = _process_registry()
        return generate_latest(self._registry).decode()


def _process_registry() -> CollectorRegistry:
    from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector

    registry = CollectorRegistry()
    for collector in (ProcessCollector, PlatformCollector, GCCollector):
        collector(registry=registry)
    return registry
