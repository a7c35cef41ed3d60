"""A worker process's link to its supervisor and to the other workers."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from dualmode.http.routing import Route
from dualmode.proxy.workers.cluster_choice import ChosenCluster
from dualmode.proxy.workers.messages import MessageKind, WorkerMessage, receive, send
from dualmode.proxy.workers.shared_metrics import SharedMetrics, combine
from dualmode.proxy.workers.shared_users import SharedUsers
from dualmode.status.metrics import CONTENT_TYPE, MetricsPage
from dualmode.status.responses import HttpResponse, Query
from dualmode.status.routes import AwaitedPageRoute

_PUBLISH_INTERVAL_SECONDS: Final = 1.0
#: A scrape waits this long for a worker that was preempted while it wrote its page, and then omits that worker.
_READ_TIMEOUT_SECONDS: Final = 1.0
_READ_RETRY_SECONDS: Final = 0.002


class Worker:
    """One of several processes that serve the same ports.

    The worker reports on `channel` when it is ready, and shuts down when the supervisor closes its end or dies.
    A signal is not used for that: a terminal or systemd signals all processes, and a second signal aborts a shutdown.
    """

    def __init__(
        self, index: int, mark: bytes, channel: socket.socket, shared_metrics: SharedMetrics, users: SharedUsers
    ) -> None:
        self.index = index
        self.users = users
        self.cluster = ChosenCluster(partial(send, channel))
        #: The ID for loop detection, which is the same in all workers.
        self.mark = mark
        self._channel = channel
        self._shared_metrics = shared_metrics
        self._page: MetricsPage | None = None

    @property
    def is_first(self) -> bool:
        """Whether this worker does what only one may do: register the proxy and write the cluster file."""
        return self.index == 0

    async def run(self, serve: Callable[..., Awaitable[None]], *, ready: Callable[[], None]) -> None:
        """Run `serve(ready=...)` until it returns or the supervisor asks for a shutdown."""
        async with trio.open_nursery() as nursery:

            def report_ready() -> None:
                ready()
                nursery.start_soon(self._publish_periodically)

            nursery.start_soon(self._follow_supervisor, nursery.cancel_scope)
            await serve(ready=report_ready)
            nursery.cancel_scope.cancel()

    def share(self, page: MetricsPage) -> Callable[[Query], Awaitable[HttpResponse]]:
        """Publish `page` to the other workers, and return a function that renders the metrics of all workers."""
        self._page = page
        return self._combined_page

    async def _follow_supervisor(self, scope: trio.CancelScope) -> None:
        while True:
            await trio.lowlevel.wait_readable(self._channel)
            if (message := receive(self._channel)) is None:
                break
            self.cluster.handle(message)
        scope.cancel()

    async def _publish_periodically(self) -> None:
        await self._publish()
        send(self._channel, WorkerMessage(MessageKind.READY))
        while True:
            await trio.sleep(_PUBLISH_INTERVAL_SECONDS)
            await self._publish()

    async def _publish(self) -> None:
        if self._page is not None:
            self._shared_metrics.write(self.index, (await self._page.scrape({})).body)

    async def _combined_page(self, query: Query) -> HttpResponse:
        # Publishing first keeps counters from going backwards when the next scrape reaches another worker.
        await self._publish()
        pages: dict[int, bytes] = {}
        for index in range(self._shared_metrics.workers):
            with trio.move_on_after(_READ_TIMEOUT_SECONDS):
                while (page := self._shared_metrics.read(index)) is None:  # noqa: ASYNC110 - another process writes it
                    await trio.sleep(_READ_RETRY_SECONDS)
                pages[index] = page
        return HttpResponse(200, combine(pages), CONTENT_TYPE)


def metrics_route(page: MetricsPage, worker: Worker | None) -> Route:
    """Return the route that serves `page`, combined with the pages of the other workers if there are any."""
    return AwaitedPageRoute(page.scrape if worker is None else worker.share(page), (b"GET", b"HEAD"))
