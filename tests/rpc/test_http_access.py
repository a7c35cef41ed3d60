"""The host whitelist, CORS, and the guard that applies them."""

from __future__ import annotations

import pytest

from dualmode.edge.mux import FixedRoute
from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Sink
from dualmode.rpc.access_guard import AccessGuard, CorsRoute
from dualmode.rpc.http_access import AccessRules, host_of
from tests.rpc.fake_link import FakeLink, grpc_head

PLAIN = PeerIdentity("192.0.2.1:1", is_tls=False)
TLS = PeerIdentity("192.0.2.1:1", is_tls=True)


def head(
    authority: bytes = b"good:2379", path: bytes = b"/v3/kv/put", method: bytes = b"POST", origin: bytes | None = None
) -> RequestHead:
    fields = () if origin is None else ((b"origin", origin),)
    return RequestHead(method, b"http", authority, path, fields)


@pytest.mark.parametrize(
    ("authority", "host"),
    [
        (b"good", "good"),
        (b"good:2379", "good"),
        (b"127.0.0.1:2379", "127.0.0.1"),
        (b"[::1]:2379", "::1"),
        (b"Good:2379", "good"),
        (b"[::1]", "[::1]"),
        (b"::1", "::1"),
        (b"good:x", "good:x"),
        (b"", ""),
    ],
)
def test_the_host_is_extracted_from_an_authority(authority: bytes, host: str) -> None:
    assert host_of(authority) == host


@pytest.mark.parametrize(
    ("hosts", "authority", "peer", "status"),
    [
        ([], b"bad", PLAIN, None),
        (["*"], b"bad", PLAIN, None),
        (["good", "also"], b"also:1", PLAIN, None),
        (["Good"], b"GOOD:1", PLAIN, None),
        (["good"], b"bad", PLAIN, 421),
        (["good"], b"good.bad", PLAIN, 421),
        (["good"], b"", PLAIN, 421),
        (["good"], b"bad", TLS, None),
    ],
)
def test_a_plaintext_request_for_a_host_outside_the_whitelist_is_refused(
    hosts: list[str], authority: bytes, peer: PeerIdentity, status: int | None
) -> None:
    """An empty whitelist or "*" allows every host, case and port are ignored, and TLS requests are exempt."""
    refusal = AccessRules(hosts, []).refusal(head(authority), peer)
    assert (refusal and refusal.status) == status


@pytest.mark.parametrize(
    ("origins", "origin", "allowed"),
    [
        ([], None, b"*"),
        (["*"], b"http://a", b"*"),
        (["http://a"], b"http://a", b"http://a"),
        (["http://a"], b"http://b", None),
        (["http://a"], None, None),
    ],
)
def test_cors_allows_only_the_configured_origins(
    origins: list[str], origin: bytes | None, allowed: bytes | None
) -> None:
    assert dict(AccessRules([], origins).cors_fields(origin)).get(b"access-control-allow-origin") == allowed


@pytest.mark.parametrize(
    ("fields", "path", "is_refused"),
    [
        ((), b"/v3/kv/put", False),
        (((b"sec-fetch-site", b"cross-site"),), b"/v3/kv/put", True),
        (((b"sec-fetch-site", b"cross-site"),), b"/v3beta/kv/txn?a=b", True),
        (((b"sec-fetch-site", b"cross-site"),), b"//v3/./kv//put", True),
        (((b"sec-fetch-site", b"cross-site"),), b"/x/../v3/kv/put", True),
        (((b"sec-fetch-site", b"cross-site"),), b"/v%33/k%2576/put", True),
        (((b"sec-fetch-site", b"cross-site"),), b"/v2/keys/a", True),
        (((b"sec-fetch-site", b"cross-site"),), b"/v2/members", True),
        (((b"sec-fetch-site", b"cross-site"),), b"/v3/kv/range", False),
        (((b"sec-fetch-site", b"same-origin"), (b"origin", b"http://h")), b"/v3/kv/put", False),
        (((b"origin", b"http://elsewhere:2379"),), b"/v3/kv/put", True),
        (((b"origin", b"null"),), b"/v3/lease/revoke", True),
        (((b"origin", b"http://127.0.0.1:8080"),), b"/v3/kv/put", False),
    ],
)
def test_cross_origin_writes_are_refused_unless_allowed(fields: Pairs, path: bytes, is_refused: bool) -> None:
    """`--cors` may allow all origins, but allowing one origin does not allow any other."""
    request = RequestHead(b"POST", b"http", b"127.0.0.1:2379", path, fields)
    for origins, refused in (((), is_refused), (("http://named",), is_refused), (("*",), False)):
        refusal = AccessRules([], origins).refusal(request, PLAIN)
        assert (refusal is not None and refusal.status == 403) == refused


def test_an_allowed_origin_may_write() -> None:
    rules = AccessRules([], ["http://named"])
    for fields in (((b"sec-fetch-site", b"cross-site"),), ()):
        request = RequestHead(b"POST", b"http", b"h", b"/v3/kv/put", (*fields, (b"origin", b"http://named")))
        assert rules.refusal(request, PLAIN) is None


class AllLinkMethodsRoute:
    """A route that calls every method of its link."""

    body_limit = 7

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        assert link.peer is PLAIN
        link.acknowledge(stream_id, 3)
        assert link.unsent_bytes(stream_id) == 9
        link.start_response(stream_id, Fields((b":status", b"200")))
        link.send_data(stream_id, b"body")
        link.end_stream(stream_id)
        link.reset_stream(stream_id, 8)
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        assert start == b"some"
        link.respond(stream_id, Fields((b":status", b"413")), b"")


def test_cors_headers_come_with_every_response() -> None:
    """The wrapped route streams a response on stream 1, and refuses an oversized body on stream 3.

    Its other values (body limit 7, reset code 8, 3 bytes acknowledged) must pass through the wrapper unchanged.
    """
    link = FakeLink(peer=PLAIN)
    link.unsent = 9
    route = AccessGuard(AccessRules([], []))(head(), PLAIN, AllLinkMethodsRoute())
    assert route.body_limit == 7
    route.serve(link, 1, head(), b"")
    route.refuse_body(link, 3, head(), b"some")
    assert (link.response(1).body, link.response(1).reset_code, link.acknowledged_bytes) == (b"body", 8, 3)
    for stream_id, status in ((1, b"200"), (3, b"413")):
        response = link.response(stream_id)
        assert response.field(b":status") == status
        assert response.field(b"access-control-allow-methods") == b"POST, GET, OPTIONS, PUT, DELETE"
        assert response.field(b"access-control-allow-headers") == b"accept, content-type, authorization"


async def test_a_cors_route_passes_spawned_tasks_to_its_link() -> None:
    """`CorsRoute` wraps the connection (link) to add headers. The inner route can still start tasks through it."""
    import trio

    ran: list[int] = []

    async def task(number: int) -> None:
        ran.append(number)

    class Spawning(AllLinkMethodsRoute):
        def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
            link.spawn(task, 5)

    async with trio.open_nursery() as nursery:
        CorsRoute(Spawning(), ()).serve(FakeLink(nursery), 1, head(), b"")
    assert ran == [5]


def test_a_route_is_not_wrapped_for_grpc_or_for_requests_that_get_no_cors_headers() -> None:
    guard = AccessGuard(AccessRules(["good"], ["http://a"]))
    route = AllLinkMethodsRoute()
    assert guard(grpc_head(b"/a/b"), PLAIN, route) is route
    assert guard(head(), PLAIN, route) is route, "this origin gets no CORS headers, so the route is not wrapped"


def served(route: object, request: RequestHead) -> FakeLink:
    assert isinstance(route, FixedRoute)
    link = FakeLink()
    route.serve(link, 1, request, b"")
    return link


def test_a_host_outside_the_whitelist_gets_421_and_a_cors_preflight_gets_200() -> None:
    guard = AccessGuard(AccessRules(["good"], []))
    refused = head(authority=b"evil")
    response = served(guard(refused, PLAIN, AllLinkMethodsRoute()), refused).response()
    assert response.field(b":status") == b"421"
    assert b"--host-whitelist" in response.body
    preflight = head(method=b"OPTIONS", origin=b"http://a")
    response = served(guard(preflight, PLAIN, AllLinkMethodsRoute()), preflight).response()
    assert (response.field(b":status"), response.body) == (b"200", b"")
    assert response.field(b"access-control-allow-origin") == b"*"
