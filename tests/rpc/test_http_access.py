"""The host whitelist, CORS, and the guard that applies them."""

from __future__ import annotations

import pytest

from dualmode.edge.mux import FixedRoute, MuxBuilder
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Sink
from dualmode.rpc.access_guard import NO_DETAILS, AccessGuard, CorsRoute, PageRefusingMux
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
        ([], None, None),
        ([], b"http://a", None),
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


BROWSER = {"user-agent": "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0"}
SOCKET = {"upgrade": "websocket"}
PAGE_SOCKET = BROWSER | SOCKET


def request_to(host: str, fields: dict[str, str], method: str = "POST", peer: PeerIdentity = PLAIN) -> RequestHead:
    pairs = tuple((name.encode(), value.encode()) for name, value in fields.items())
    scheme = b"https" if peer.is_tls else b"http"
    return RequestHead(method.encode(), scheme, host.encode(), b"/v3/kv/range", pairs, b"1.1")


@pytest.mark.parametrize(
    ("method", "host", "fields", "status"),
    [
        # Pages of other origins.
        ("POST", "10.0.0.1:2379", {"origin": "http://news.example"}, 403),
        ("GET", "10.0.0.1:2379", {"origin": "http://news.example"}, 403),
        ("OPTIONS", "10.0.0.1:2379", {"origin": "http://news.example"}, 403),
        ("POST", "10.0.0.1:2379", {"origin": "null"}, 403),
        ("POST", "10.0.0.1:2379", {"origin": "http://10.0.0.1:8000"}, 403),
        ("POST", "10.0.0.1", {"origin": "http://10.0.0.1:8000"}, 403),
        ("POST", "localhost:2379", {"sec-fetch-site": "cross-site"}, 403),
        ("POST", "localhost:2379", {"sec-fetch-site": "same-site", "origin": "http://localhost:8000"}, 403),
        ("GET", "localhost:2379", {"sec-fetch-site": "cross-site", "origin": "http://news.example"}, 403),
        ("GET", "localhost:2379", {"sec-fetch-site": "cross-site", **SOCKET}, 403),
        ("GET", "10.0.0.1:2379", {"origin": "http://news.example", **PAGE_SOCKET}, 403),
        ("GET", "10.0.0.1:2379", {"origin": "http://news.example", "accept-language": "en", **SOCKET}, 403),
        ("GET", "10.0.0.1:2379", {"origin": "http://news.example", "user-agent": "Mozilla/5.0 Other", **SOCKET}, 403),
        ("GET", "10.0.0.1:2379", {"origin": "http://10.0.0.1:8000", **PAGE_SOCKET}, 403),
        ("GET", "own:2379", {"origin": "http://own:2379", "x-forwarded-proto": "https", **PAGE_SOCKET}, 403),
        # Rebound names. Such a page can set most fields.
        ("POST", "news.example:2379", {"origin": "http://news.example:2379"}, 421),
        ("POST", "printer.local:2379", {"origin": "http://printer.local:2379"}, 421),
        ("POST", "10.0.0.1.example", {"origin": "http://10.0.0.1.example", "x-forwarded-proto": "https"}, 421),
        ("GET", "news.example:2379", {"x-forwarded-host": "localhost", **BROWSER}, 421),
        ("GET", "news.example:2379", {"origin": "http://news.example:2379", **PAGE_SOCKET}, 421),
        ("GET", "news.example:2379", {"user-agent": "curl/8", "accept-language": ""}, 421),
        ("HEAD", "news.example:2379", {"user-agent": "curl/8", "accept-language": "en"}, 421),
        ("GET", "news.example:2379", {"user-agent": "node", "accept-language": "*"}, 421),
        # A form that a page with TLS submits without TLS, after rebinding its name.
        ("POST", "news.example:2379", {"origin": "https://news.example:2379", **BROWSER}, 421),
        # The status page, and a link to it.
        ("POST", "10.0.0.1:2379", {"origin": "http://10.0.0.1:2379"}, None),
        ("POST", "[::1]:2379", {"origin": "http://[::1]:2379"}, None),
        ("POST", "[::1]", {"origin": "http://[::1]"}, None),
        ("POST", "localhost:2379", {"origin": "http://localhost:2379"}, None),
        ("POST", "m1.localhost:2379", {"origin": "http://m1.localhost:2379"}, None),
        ("POST", "Own:2379", {"origin": "http://own:2379"}, None),
        ("GET", "own:2379", BROWSER, None),
        ("GET", "localhost:2379", {"sec-fetch-site": "cross-site", **BROWSER}, None),
        # The status page behind a balancer.
        ("POST", "front.example", {"origin": "https://front.example", "sec-fetch-site": "same-origin"}, None),
        ("GET", "front.example", {"origin": "https://front.example", **PAGE_SOCKET}, None),
        ("POST", "front.example:443", {"origin": "https://front.example", "x-forwarded-proto": "https"}, None),
        ("POST", "upstream", {"origin": "https://front.example", "sec-fetch-site": "same-origin"}, None),
        ("GET", "front.example", {"sec-fetch-site": "none", **BROWSER}, None),
        ("POST", "10.0.0.1:2379", {"origin": "http://front.example", "x-forwarded-host": "front.example"}, None),
        # Programs.
        ("POST", "any.example:2379", {"user-agent": "Deno/2.1.4", "accept-language": "*"}, None),
        ("GET", "any.example:2379", {"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"}, None),
        ("GET", "upstream-of-nginx", {"origin": "http://front.example", **SOCKET}, None),
        ("POST", "any.example:2379", {}, None),
        ("POST", "any.example:2379", {"origin": "http://localhost/"}, None),
        ("GET", "any.example:2379", {"user-agent": "Mozilla/5.0 (Windows NT 10.0) WindowsPowerShell/5.1"}, None),
        ("GET", "any.example:2379", {"origin": "http://any.example:2379", **SOCKET}, None),
        ("GET", "any.example:2379", {"origin": "http://any.example", **SOCKET}, None),
        ("GET", "any.example:2379", {"origin": "http://localhost/", **SOCKET}, None),
    ],
)
def test_only_the_servers_own_pages_are_served(
    method: str, host: str, fields: dict[str, str], status: int | None
) -> None:
    """`--cors` may allow all origins, but allowing one origin does not allow any other."""
    request = request_to(host, fields, method)
    for origins, expected in (((), status), (("http://named",), status), (("*",), None)):
        refusal = AccessRules([], origins, ["OWN"]).refusal(request, PLAIN)
        assert (refusal and refusal.status) == expected
        assert refusal is None or {403: "--cors", 421: "--host-whitelist"}[refusal.status] in refusal.text


@pytest.mark.parametrize(("hosts", "peer"), [(["*"], PLAIN), (["any.example"], PLAIN), ([], TLS)])
def test_a_page_may_use_a_name_that_is_listed_or_verified(hosts: list[str], peer: PeerIdentity) -> None:
    assert AccessRules(hosts, []).refusal(request_to("any.example", BROWSER, "GET", peer), peer) is None


def test_a_rebound_page_cannot_call_grpc_methods() -> None:
    guard, route = AccessGuard(AccessRules([], [])), AllLinkMethodsRoute()
    call = {"content-type": "application/grpc"}
    assert guard(request_to("news.example", call), PLAIN, route) is route
    request = request_to("news.example", call | {"origin": "http://news.example"})
    assert served(guard(request, PLAIN, route), request).response().field(b":status") == b"421"


@pytest.mark.parametrize("hosts", [[], ["own"]])
@pytest.mark.parametrize(
    ("path", "status"),
    [
        *(
            (path, b"200")
            for path in (b"/health?serializable=true", b"/livez", b"/readyz/non_learner", b"/proxy/health")
        ),
        *((path, b"421") for path in (b"/metrics", b"/readyz/../metrics", b"/healthy", b"/status/diagnosis")),
    ],
)
def test_health_checks_respond_under_any_host_name_but_without_details(hosts, path, status):
    class Check(AllLinkMethodsRoute):
        def serve(self, link, stream_id, head, body):
            link.respond(stream_id, Fields((b":status", b"200" if head.get(NO_DETAILS) else b"500")), b"")

    request = RequestHead(b"GET", b"http", b"any.example", path, ((b"accept-language", b"en"),), b"1.1")
    rules, mux = AccessRules(hosts, []), MuxBuilder().fallback(Check()).build()
    for route in (AccessGuard(rules)(request, PLAIN, Check()), PageRefusingMux(mux, rules).resolve(request, PLAIN)):
        route.serve(link := FakeLink(), 1, request, b"")
        assert link.response().field(b":status") == status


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
    route = AccessGuard(AccessRules([], ["*"]))(head(), PLAIN, AllLinkMethodsRoute())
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
    guard = AccessGuard(AccessRules(["good"], ["*"]))
    refused = head(authority=b"evil")
    response = served(guard(refused, PLAIN, AllLinkMethodsRoute()), refused).response()
    assert response.field(b":status") == b"421"
    assert b"--host-whitelist" in response.body
    preflight = head(method=b"OPTIONS", origin=b"http://a")
    response = served(guard(preflight, PLAIN, AllLinkMethodsRoute()), preflight).response()
    assert (response.field(b":status"), response.body) == (b"200", b"")
    assert response.field(b"access-control-allow-origin") == b"*"
