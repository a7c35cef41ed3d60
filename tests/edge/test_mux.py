"""Routing of requests."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dualmode.edge.mux import NOT_FOUND, FixedRoute, MuxBuilder, is_grpc, text_route
from dualmode.http.interface import RequestHead
from dualmode.http.routing import PeerIdentity, Route
from dualmode.rpc.resolved_paths import resolved
from tests.rpc.fake_link import FakeLink

PEER = PeerIdentity("127.0.0.1:1", is_tls=False)


def head(path: bytes, content_type: bytes | None = None, method: bytes = b"POST") -> RequestHead:
    fields = () if content_type is None else ((b"content-type", content_type),)
    return RequestHead(method, b"http", b"localhost", path, fields)


ROUTES = {name: text_route(200, name) for name in ("range", "other", "put", "v3", "v3lease", "version", "fallback")}


def builder() -> MuxBuilder:
    return (
        MuxBuilder()
        .grpc(b"/etcdserverpb.KV/Range", ROUTES["range"])
        .grpc_fallback(ROUTES["other"])
        .path(b"/v3/kv/put", ROUTES["put"])
        .path(b"/version", ROUTES["version"])
        .prefix(b"/v3/", ROUTES["v3"])
        .prefix(b"/v3/lease/", ROUTES["v3lease"])
        .fallback(ROUTES["fallback"])
    )


@pytest.mark.parametrize(
    ("request_head", "name"),
    [
        (head(b"/etcdserverpb.KV/Range", b"application/grpc"), "range"),
        (head(b"/etcdserverpb.KV/Range", b"application/grpc+proto"), "range"),
        (head(b"/etcdserverpb.KV/Range", b"APPLICATION/GRPC; charset=x"), "range"),
        (head(b"/etcdserverpb.KV/Range", b"application/grpc-web"), "fallback"),
        (head(b"/etcdserverpb.KV/Range", b"application/json"), "fallback"),
        (head(b"/etcdserverpb.KV/Range"), "fallback"),
        (head(b"/etcdserverpb.KV/Unknown", b"application/grpc"), "other"),
        (head(b"/v3/kv/put", b"application/grpc"), "other"),
        (head(b"/v3/kv/put", b"application/json"), "put"),
        (head(b"/v3/kv/put?pretty=1"), "put"),
        (head(b"/v3/kv/range"), "v3"),
        (head(b"/v3/lease/grant"), "v3lease"),
        (head(b"/v3"), "fallback"),
        (head(b"/version", method=b"GET"), "version"),
        (head(b"/version/"), "fallback"),
        (head(b"//version"), "version"),
        (head(b"//v3//kv/put?a=//b"), "put"),
        (head(b"/v3/./lease/../kv/put"), "put"),
        (head(b"//v3/lease//grant"), "v3lease"),
        (head(b"/v3/kv%2Fput"), "put"),
        (head(b"/%763/%6bv/p%75t?a=%2F"), "put"),
        (head(b"/%76ersion"), "version"),
        (head(b"/version%3Fa"), "fallback"),
        (head(b"/version%zz"), "fallback"),
        (head(b"/version%2F"), "fallback"),
        (head(b"/%2576ersion"), "fallback"),
        (head(b"/x%2F..%2Fversion"), "fallback"),
        (head(b"//version/"), "fallback"),
        (head(b"//"), "fallback"),
        (head(b"//etcdserverpb.KV/Range", b"application/grpc"), "other"),
        (head(b"*"), "fallback"),
    ],
)
def test_routes_are_found_by_content_type_and_path(request_head: RequestHead, name: str) -> None:
    """gRPC requests match their exact path, or else the gRPC fallback ("other").

    Other paths are normalized, and match exactly, then by longest prefix ("v3", "v3lease"), then "fallback".
    """
    assert builder().build().resolve(request_head, PEER) is ROUTES[name]


STEPS = st.sampled_from(
    ["v3", "kv", "put", "version", "a", "..", ".", "", "http:", "\\", "%2f", "%2F..", "%5c", "%25", "%2e", "%70ut"]
)


@pytest.mark.slow
@example(["v3", "kv", "put", "a%252f..%2f.."])
@example(["v3", "kv", "put", "a%5c..%2f.."])
@example(["v3", "kv", "put", "a\\..\\b", ".."])
@example(["v3", "kv", "put", "http:", "", "a", "..", ".."])
@given(st.lists(st.lists(STEPS, max_size=3).map("".join), max_size=8))
def test_guards_see_the_path_that_is_served(steps: list[str]) -> None:
    """Guards check `resolved` paths, so no spelling of a path may reach a different route."""
    written = ("/" + "/".join(steps)).encode()
    served = builder().build().resolve(head(written), PEER)
    for path, name in ((b"/v3/kv/put", "put"), (b"/version", "version")):
        assert served is not ROUTES[name] or resolved(written) == path


def test_an_unmatched_request_is_not_found_without_fallbacks() -> None:
    mux = MuxBuilder().build()
    assert mux.resolve(head(b"/"), PEER) is NOT_FOUND
    assert mux.resolve(head(b"/a/b", b"application/grpc"), PEER) is NOT_FOUND


def test_the_guard_sees_every_request_and_may_substitute_a_route() -> None:
    """A guard is a hook that runs after routing, and returns the route that will serve the request."""
    seen: list[tuple[RequestHead, PeerIdentity, Route]] = []
    refusal = text_route(421, "no")

    def guard(request_head: RequestHead, peer: PeerIdentity, route: Route) -> Route:
        seen.append((request_head, peer, route))
        return refusal if request_head.path == b"/version" else route

    mux = builder().guard(guard).build()
    refused, passed = head(b"/version"), head(b"/v3/x")
    assert mux.resolve(refused, PEER) is refusal
    assert mux.resolve(passed, PEER) is ROUTES["v3"]
    assert seen == [(refused, PEER, ROUTES["version"]), (passed, PEER, ROUTES["v3"])]


def test_a_built_mux_does_not_change() -> None:
    mux_builder = builder()
    mux = mux_builder.build()
    mux_builder.path(b"/late", ROUTES["put"])
    assert mux.resolve(head(b"/late"), PEER) is ROUTES["fallback"]


def test_a_duplicate_path_or_invalid_prefix_fails_an_assertion() -> None:
    with pytest.raises(AssertionError, match="has a route already"):
        builder().path(b"/version", ROUTES["put"])
    with pytest.raises(AssertionError):
        builder().prefix(b"v3", ROUTES["put"])


def test_fixed_routes_send_their_status_headers_and_body() -> None:
    """A fixed route always sends the same response, even to an oversized body. HEAD gets only the headers."""
    link = FakeLink()
    NOT_FOUND.serve(link, 1, head(b"/", method=b"GET"), b"")
    NOT_FOUND.serve(link, 3, head(b"/", method=b"HEAD"), b"")
    FixedRoute(204, b"").refuse_body(link, 5, head(b"/"), b"")
    got, headed, refused = link.responses.values()
    assert got.body == b"404 page not found\n"
    assert dict(got.head.pairs) == {
        b":status": b"404",
        b"content-type": b"text/plain; charset=utf-8",
        b"x-content-type-options": b"nosniff",
        b"content-length": b"19",
    }
    assert (headed.head, headed.body) == (got.head, b"")
    assert refused.head.pairs == ((b":status", b"204"), (b"content-length", b"0"))


def test_only_grpc_content_types_count_as_grpc() -> None:
    assert is_grpc(head(b"/", b"application/grpc"))
    assert not is_grpc(head(b"/", b"application/grpcx"))
    assert not is_grpc(head(b"/"))
