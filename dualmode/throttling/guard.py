"""Decides: what stands in front of the routes where clients have limits: calls over gRPC and JSON, whoever serves them.

A member and a proxy have the same guard; they differ in how they know who calls. Without limits there is none.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dualmode.config.settings import RateSettings
from dualmode.edge.mux import is_grpc
from dualmode.errors import LimitReached
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, LinkAround, PeerIdentity, Route, Sink
from dualmode.rpc.calls import Metadata
from dualmode.rpc.gateway import responses as answers
from dualmode.rpc.gateway.request import json_metadata
from dualmode.rpc.grpc.status import error_only
from dualmode.rpc.metadata import metadata_of
from dualmode.status.prometheus_text import Labels
from dualmode.status.rpc_metrics import Bindings
from dualmode.throttling.counted_calls import brings_events, is_counted
from dualmode.throttling.refusal_log import RefusalLog
from dualmode.throttling.token_buckets import TokenBuckets

#: Under which name a call is counted; None: its client has no limit.
NameOf = Callable[[Metadata, PeerIdentity], str | None]


class ClientLimits:
    """An `edge.mux.Guard`. `now` is the clock, in seconds."""

    def __init__(self, rates: RateSettings, name_of: NameOf, now: Callable[[], float]) -> None:
        self.buckets = TokenBuckets(rates.requests_per_second, rates.bytes_per_second)
        self.name_of = name_of
        self.now = now
        self._refusal_log = RefusalLog("a client has reached its rate limit", now)

    def __call__(self, head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
        """The route itself for what does not count."""
        return _LimitedRoute(route, self, head) if is_counted(head) else route

    def refusal(self, name: str) -> LimitReached | None:
        """Takes one request of a client, or says why not."""
        refusal = self.buckets.take(name, self.now())
        if refusal is not None:
            self._refusal_log.tell(refusal.option, client=name)
        return refusal


class _LimitedRoute:
    """Another route, for as long as its client has a share left."""

    def __init__(self, route: Route, limits: ClientLimits, head: RequestHead) -> None:
        #: Which route it is for who gives some of them a WebSocket.
        self.behind = route
        self._limits = limits
        self._counts_bytes = limits.buckets.counts_bytes and not brings_events(head)
        self.body_limit = route.body_limit

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        metadata = metadata_of(head) if is_grpc(head) else json_metadata(head)
        name = self._limits.name_of(metadata, link.peer)
        refusal = None if name is None else self._limits.refusal(name)
        if refusal is not None:
            _refuse(link, stream_id, head, refusal)
            return None
        if name is not None and self._counts_bytes:
            link = _CountingLink(link, self._limits, name)
            link.charge(len(body))
        return self.behind.serve(link, stream_id, head, body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.behind.refuse_body(link, stream_id, head, start)


class _CountingLink(LinkAround):
    """Charges what is sent, and what is taken of a body that comes in pieces."""

    __slots__ = ("_limits", "_name")

    def __init__(self, link: Link, limits: ClientLimits, name: str) -> None:
        super().__init__(link)
        self._limits = limits
        self._name = name

    def charge(self, size_bytes: int) -> None:
        if size_bytes:
            self._limits.buckets.charge(self._name, size_bytes, self._limits.now())

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        self.charge(len(body))
        self._link.respond(stream_id, head, body, trailers)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self.charge(len(data))
        self._link.send_data(stream_id, data, end)

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self.charge(flow_bytes)
        self._link.acknowledge(stream_id, flow_bytes)


def refusal_bindings(*refusals: Mapping[str, int]) -> Bindings:
    """Requests that were refused by limits, for the metrics: counts by option, as those who refuse have them."""

    def by_limit() -> dict[Labels, int]:
        return {(option,): count for counts in refusals for option, count in counts.items()}

    return {"dualmode_requests_refused_total": by_limit} if refusals else {}


def _refuse(link: Link, stream_id: int, head: RequestHead, error: LimitReached) -> None:
    if is_grpc(head):
        link.respond(stream_id, error_only(error), b"")
    else:
        answers.refuse(link, stream_id, error)
