"""Call counts and durations by method and status (`--metrics extensive`).

All unknown methods share one label value, so that clients cannot increase the number of series.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from dualmode.api.methods import ROWS
from dualmode.edge.mux import is_grpc
from dualmode.errors import Code
from dualmode.proxy.observability.access_log import code_name
from dualmode.proxy.observability.observed_calls import ObservedCall
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.status.metrics import Bindings

_OTHER: Final = "other"
_NO_RESPONSE: Final = "none"
#: The permitted values of the code label. A member could return any number.
_CODES: Final = frozenset((_NO_RESPONSE, *Code.__members__, *(str(status.value) for status in HTTPStatus)))
#: Buckets from 0.1 ms to 26 s.
_BOUNDS_SECONDS: Final = exponential_buckets(0.0001, 4, 10)


class CallMetrics:
    """The counters and histograms of finished calls."""

    def __init__(self) -> None:
        self._known = frozenset(path for row in ROWS for path in (f"/{row.name}", *row.json_paths))
        self._counts: dict[tuple[str, ...], int] = {}
        self._seconds: dict[tuple[str, ...], Histogram] = {}

    def note(self, call: ObservedCall) -> None:
        """Record one finished call."""
        path = call.head.path.partition(b"?")[0].decode("latin-1")
        method = path if path in self._known else _OTHER
        if call.problem:
            code = _NO_RESPONSE
        elif is_grpc(call.head):
            code = code_name(call.grpc_status)
        else:
            code = call.http_status.decode("latin-1")
        labels = method, code if code in _CODES else _OTHER
        self._counts[labels] = self._counts.get(labels, 0) + 1
        histogram = self._seconds.get((method,))
        if histogram is None:
            histogram = self._seconds[method,] = Histogram(_BOUNDS_SECONDS)
        histogram.observe(call.duration_seconds)

    def bindings(self) -> Bindings:
        """Return the bindings for the metrics page."""
        return {
            "dualmode_proxy_calls_ended_total": lambda: self._counts,
            "dualmode_proxy_call_seconds": lambda: self._seconds,
        }
