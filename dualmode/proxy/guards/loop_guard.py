"""The pipeline stage that marks responses to other proxies' probes and refuses this proxy's own."""

from __future__ import annotations

from typing import Final

from dualmode.api.probes import MARK
from dualmode.errors import Code, fixed_error
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, LinkAround, PeerIdentity, Route, RouteAround, Sink
from dualmode.proxy.forwarding.refusals import refuse

LOOP_ERROR: Final = fixed_error(Code.FAILED_PRECONDITION, "dualmode: this proxy's endpoints lead back to itself")


class LoopGuard:
    """An `edge.mux.Guard` that detects proxy loops. `mark` is this proxy's ID."""

    def __init__(self, mark: bytes) -> None:
        self._mark = mark

    def __call__(self, head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
        """Return `route` unchanged unless the request is a proxy's probe."""
        asker = head.get(MARK)
        return route if asker is None else _MarkedRoute(route, self._mark, is_loop=asker == self._mark)


class _MarkedRoute(RouteAround):
    """A route that adds this proxy's mark to the response, and refuses the request if it is a loop."""

    def __init__(self, route: Route, mark: bytes, *, is_loop: bool) -> None:
        super().__init__(route)
        self._mark = mark
        self._is_loop = is_loop

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        marked = _MarkedLink(link, self._mark)
        if not self._is_loop:
            return self.inner.serve(marked, stream_id, head, body)
        refuse(marked, stream_id, head, LOOP_ERROR())
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.inner.refuse_body(_MarkedLink(link, self._mark), stream_id, head, start)


class _MarkedLink(LinkAround):
    __slots__ = ("_mark",)

    def __init__(self, link: Link, mark: bytes) -> None:
        super().__init__(link)
        self._mark = mark

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        self._link.respond(stream_id, head.plus((MARK, self._mark)), body, trailers)

    def start_response(self, stream_id: int, head: Fields) -> None:
        self._link.start_response(stream_id, head.plus((MARK, self._mark)))
