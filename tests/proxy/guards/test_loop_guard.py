"""Loop detection in chains of proxies."""

from __future__ import annotations

from dualmode.edge.mux import text_route
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity
from dualmode.proxy.endpoints.probing import MARK, marks
from dualmode.proxy.guards.loop_guard import LOOP_ERROR, LoopGuard
from tests.rpc.fake_link import FakeLink

PEER = PeerIdentity("client", is_tls=False)
ROUTE = text_route(200, "the member's")


def head(*fields: tuple[bytes, bytes]) -> RequestHead:
    return RequestHead(
        b"POST", b"http", b"x", b"/etcdserverpb.Maintenance/Status", ((b"content-type", b"application/grpc"), *fields)
    )


def test_a_call_without_a_proxy_id_header_bypasses_the_loop_guard() -> None:
    """The guard returns the given route unwrapped. b"me" is this proxy's ID."""
    assert LoopGuard(b"me")(head(), PEER, ROUTE) is ROUTE


def test_the_response_lists_the_proxies_that_it_passed_through() -> None:
    """A request with a proxy ID in its `MARK` header makes each proxy's guard add its own ID to the response."""
    link, request = FakeLink(), head((MARK, b"asker"))
    inner = LoopGuard(b"inner")(request, PEER, ROUTE)
    LoopGuard(b"outer")(request, PEER, inner).serve(link, 1, request, b"")
    response = link.response().head
    assert response is not None
    assert marks(response.pairs) == {b"inner", b"outer"}


def test_a_streamed_response_also_carries_the_id_of_the_proxy() -> None:
    class StreamingRoute:
        body_limit = ROUTE.body_limit
        refuse_body = ROUTE.refuse_body

        def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
            link.start_response(stream_id, Fields((b":status", b"200")))

    link, request = FakeLink(), head((MARK, b"other"))
    LoopGuard(b"me")(request, PEER, StreamingRoute()).serve(link, 1, request, b"")
    response = link.response().head
    assert response is not None
    assert marks(response.pairs) == {b"me"}


def test_a_request_that_carries_the_proxys_own_id_is_refused_as_a_loop() -> None:
    link, request = FakeLink(), head((MARK, b"me"))
    LoopGuard(b"me")(request, PEER, ROUTE).serve(link, 1, request, b"")
    response = link.response()
    assert response.grpc_status == (LOOP_ERROR.code, LOOP_ERROR.message)
    assert response.head is not None
    assert marks(response.head.pairs) == {b"me"}
