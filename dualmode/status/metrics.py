"""Does: /metrics: the numbers a server has bound to names, read when somebody asks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from dualmode.status.answers import Answer, Query
from dualmode.status.catalogue import FAMILIES
from dualmode.status.prometheus_text import render
from dualmode.status.rpc_metrics import Bindings

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class MetricsPage:
    """Parts of a server bind their numbers at start-up; a scrape reads them all."""

    def __init__(self, *more: Callable[[], str]) -> None:
        """`more` gives further text in the same format (the process)."""
        self._bindings: Bindings = {}
        self._more = more
        self._looks: list[Callable[[], Awaitable[None]]] = []

    def bind(self, bindings: Bindings) -> None:
        """Names must be in the catalogue, and are bound once."""
        for name, read in bindings.items():
            assert name in FAMILIES, f"{name} is not in the catalogue"
            assert name not in self._bindings, f"{name} is bound twice"
            self._bindings[name] = read

    def look_first(self, look: Callable[[], Awaitable[None]]) -> None:
        """For numbers that take a while to find out: awaited before each page is made, and to return soon."""
        self._looks.append(look)

    async def awaited_answer(self, query: Query) -> Answer:
        """The page, after all who look first."""
        for look in self._looks:
            await look()
        return self.answer()

    def answer(self) -> Answer:
        """The whole page, in the catalogue's order."""
        parts = [render(family, self._bindings[name]()) for name, family in FAMILIES.items() if name in self._bindings]
        parts += [text() for text in self._more]
        return Answer(200, "".join(parts).encode(), CONTENT_TYPE)
