"""What a member that is not serving clients yet tells its operator and its probes."""

from __future__ import annotations

import math
from typing import Final

import trio

from dualmode.edge.mux import MuxBuilder, text_route
from dualmode.http.routing import Mux
from dualmode.runtime import log
from dualmode.status.metrics import Bindings, process_page
from dualmode.status.responses import HttpResponse, http_error
from dualmode.status.routes import AwaitedPageRoute, PageRoute

#: How often an unchanged reason is logged again.
REPEAT_SECONDS: Final = 60.0
#: The minimum interval between two different reasons in the log.
_CHANGE_SECONDS: Final = 2.0

_log = log.get("member")


class Waiting:
    """The reason for which this member is waiting, which is empty while it serves clients."""

    def __init__(self) -> None:
        self.reason = "starting"
        self._logged = ""
        self._logged_at = -math.inf

    def note(self, reason: str) -> None:
        """Set the reason, and log it if it is new or has not been logged for a while."""
        self.reason, now = reason, trio.current_time()
        if now - self._logged_at >= (REPEAT_SECONDS if reason == self._logged else _CHANGE_SECONDS):
            self._logged, self._logged_at = reason, now
            _log.warning("waiting to start", reason=reason)

    def mux(self, bindings: Bindings) -> Mux:
        """Return the mux for the metrics listeners: alive, not ready, and with `bindings` as metrics."""
        metrics = process_page()
        metrics.bind({"etcd_server_has_leader": lambda: 0, **bindings})
        builder = MuxBuilder().path(b"/metrics", AwaitedPageRoute(metrics.scrape))
        builder.path(b"/livez", text_route(200, "ok\n")).prefix(b"/livez/", text_route(200, "ok\n"))
        return builder.fallback(PageRoute(self._not_ready)).build()

    def _not_ready(self) -> HttpResponse:
        return http_error(503, f"waiting to start: {self.reason}")
