"""The rate-limiting stage, over gRPC and JSON."""

from __future__ import annotations

import json

import pytest

from dualmode.config.settings import RateSettings
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Sink
from dualmode.rpc.calls import Metadata
from dualmode.throttling.clients import Clients
from dualmode.throttling.guard import ClientLimits, refusal_bindings
from tests.rpc.fake_link import FakeLink, grpc_head

RANGE = b"/etcdserverpb.KV/Range"


class FixedBodyRoute:
    """A route that responds with a fixed body."""

    body_limit = 1000

    def __init__(self, body: bytes = b"response") -> None:
        self._body = body

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        link.respond(stream_id, Fields((b":status", b"200")), self._body)
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        raise AssertionError("no request in these tests has an oversized body")


def json_head(path: bytes, method: bytes = b"POST") -> RequestHead:
    return RequestHead(method, b"http", b"localhost", path, ())


class GuardHarness:
    """A guard with a frozen clock, which identifies clients by address."""

    def __init__(self, requests_per_second: int = 0, bytes_per_second: int = 0) -> None:
        clients = Clients(("192.0.2.9",))

        def name_of(metadata: Metadata, peer: PeerIdentity) -> str | None:
            return clients.address(peer)

        self.limits = ClientLimits(RateSettings(requests_per_second, bytes_per_second), name_of, lambda: 0.0)

    def send(self, head: RequestHead, address: str = "192.0.2.1:1", body: bytes = b"response") -> FakeLink:
        """Send a request through the guard to a route that responds with `body`, and return the link."""
        link = FakeLink(peer=PeerIdentity(address, is_tls=False))
        self.limits(head, link.peer, FixedBodyRoute(body)).serve(link, 1, head, b"")
        return link

    def is_served(self, head: RequestHead, address: str = "192.0.2.1:1") -> bool:
        return self.send(head, address).response().body == b"response"


def test_grpc_requests_are_rate_limited() -> None:
    """The limit is per address, and the clock is frozen. The default client is 192.0.2.1, and 192.0.2.9 is exempt."""
    guard = GuardHarness(requests_per_second=2)
    assert [guard.is_served(grpc_head(RANGE)) for _ in range(3)] == [True, True, False]
    response = guard.send(grpc_head(RANGE)).response()
    assert response.grpc_status == (
        8,
        "etcdserver: limit reached: 2 requests a second for address 192.0.2.1 (--max-requests-per-second); "
        "try again in 1 s",
    )
    assert response.field(b"grpc-retry-pushback-ms") == b"500"
    assert guard.is_served(grpc_head(RANGE), "192.0.2.2:1")
    assert all(guard.is_served(grpc_head(RANGE), "192.0.2.9:1") for _ in range(5))
    refused = refusal_bindings(guard.limits.buckets.refusals)["dualmode_requests_refused_total"]()
    assert refused == {("max-requests-per-second",): 2, ("max-bytes-per-second",): 0}


def test_json_requests_are_rate_limited() -> None:
    guard = GuardHarness(requests_per_second=1)
    assert guard.is_served(json_head(b"/v3/kv/range"))
    response = guard.send(json_head(b"/v3beta//kv/range")).response()
    assert (response.field(b":status"), response.field(b"retry-after")) == (b"429", b"1")
    assert "--max-requests-per-second" in json.loads(response.body)["message"]


def test_response_bytes_count_toward_the_limit() -> None:
    """A 4,000-byte response exceeds the burst of 1,000 by 3 s of allowance. Other addresses are unaffected."""
    guard = GuardHarness(bytes_per_second=1000)
    guard.send(grpc_head(RANGE), body=b"x" * 4000)
    response = guard.send(grpc_head(RANGE)).response()
    assert response.field(b"grpc-retry-pushback-ms") == b"3000"
    assert guard.is_served(grpc_head(RANGE), "192.0.2.2:1")


def test_watch_events_do_not_count_toward_the_limit() -> None:
    """`body` is the response, which would exhaust the byte limit if Watch responses were counted."""
    guard = GuardHarness(bytes_per_second=1000)
    for head in (grpc_head(b"/etcdserverpb.Watch/Watch"), json_head(b"/v3/watch")):
        guard.send(head, body=b"x" * 4000)
    assert guard.is_served(grpc_head(RANGE))


@pytest.mark.parametrize(
    "head",
    [
        grpc_head(b"/etcdserverpb.Lease/LeaseKeepAlive"),
        grpc_head(b"/grpc.health.v1.Health/Check"),
        grpc_head(b"/etcdserverpb.Maintenance/Status"),
        grpc_head(b"/etcdserverpb.Cluster/MemberList"),
        grpc_head(b"/etcdserverpb.Maintenance/Snapshot"),
        json_head(b"/v3/lease/keepalive"),
        json_head(b"/v3alpha/cluster/member/list"),
        json_head(b"/health", b"GET"),
        json_head(b"/", b"GET"),
        json_head(b"/v3/kv/range", b"OPTIONS"),
    ],
    ids=lambda head: f"{head.method.decode()} {head.path.decode()}",
)
def test_keep_alive_and_cluster_requests_are_exempt(head: RequestHead) -> None:
    guard = GuardHarness(requests_per_second=1)
    assert all(guard.is_served(head) for _ in range(5))


@pytest.mark.parametrize(
    "path", [b"/etcdserverpb.Auth/Authenticate", b"/etcdserverpb.Watch/Watch", b"/later.Service/New"]
)
def test_authenticate_watch_and_unknown_methods_count_toward_the_limit(path: bytes) -> None:
    guard = GuardHarness(requests_per_second=1)
    assert [guard.is_served(grpc_head(path)) for _ in range(2)] == [True, False]
