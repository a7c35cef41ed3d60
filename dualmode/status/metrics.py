"""The /metrics endpoint, which reads each bound metric at scrape time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from dualmode.status.answers import Answer, Query
from dualmode.status.catalogue import FAMILIES
from dualmode.status.prometheus_text import render
from dualmode.status.rpc_metrics import Bindings

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class MetricsPage:
    """A server's metrics. Components bind value functions at start-up, and each scrape calls them."""

    def __init__(self, *more: Callable[[], str]) -> None:
        """Create an empty page. Each function in `more` returns additional text in Prometheus' format."""
        self._bindings: Bindings = {}
        self._more = more
        self._looks: list[Callable[[], Awaitable[None]]] = []

    def bind(self, bindings: Bindings) -> None:
        """Register metrics. Each name must be in the catalogue and may be bound only once."""
        for name, read in bindings.items():
            assert name in FAMILIES, f"{name} is not in the catalogue"
            assert name not in self._bindings, f"{name} is bound twice"
            self._bindings[name] = read

    def look_first(self, look: Callable[[], Awaitable[None]]) -> None:
        """Register a short asynchronous step to run before each scrape, for values that cannot be read immediately."""
        self._looks.append(look)

    async def awaited_answer(self, query: Query) -> Answer:
        """Run the steps registered with `look_first`, then render the metrics."""
        for look in self._looks:
            await look()
        return self.answer()

    def answer(self) -> Answer:
        """Render all bound metrics, in the catalogue's order."""
        parts = [render(family, self._bindings[name]()) for name, family in FAMILIES.items() if name in self._bindings]
        parts += [text() for text in self._more]
        return Answer(200, "".join(parts).encode(), CONTENT_TYPE)
