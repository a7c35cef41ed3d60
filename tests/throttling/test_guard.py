"""The rate-limiting stage, over gRPC and JSON."""

from __future__ import annotations

import json
from unittest.mock import Mock, call

import pytest
import trio

from dualmode.config.settings import RateSettings
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Sink
from dualmode.rpc.calls import Metadata
from dualmode.throttling.clients import Clients
from dualmode.throttling.guard import MAX_DELAY_SECONDS, ClientLimits, refusal_bindings
from tests.budgets import charged_peer, small_budget
from tests.edge.fakes import StreamedRoute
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
        """Send a request through the guard to a route that responds with `body`, and return the link.

        Its deadline is too short for any delay.
        """
        head.fields += ((b"grpc-timeout", b"1m"),)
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


def sender(nursery, route, rates):
    """Return a link, and a function that starts a call on it under `rates` and returns its sink."""
    limits, link = ClientLimits(rates, lambda metadata, peer: "client", trio.current_time), FakeLink(nursery)

    def send(stream_id, path=RANGE):
        return limits(grpc_head(path), link.peer, route).serve(link, stream_id, grpc_head(path), b"")

    return link, send


async def test_calls_are_delayed_up_to_a_bound_and_a_clean_up_beyond_it(autojump_clock, nursery):
    link, send = sender(nursery, FixedBodyRoute(), RateSettings(1, 0))
    refused = int(MAX_DELAY_SECONDS) + 1
    sinks = [send(number) for number in range(refused + 1)]
    send(99, b"/etcdserverpb.KV/DeleteRange")
    sinks[2].on_reset(8)
    await trio.sleep(3.5)
    assert list(link.responses) == [0, refused, 1, 3]
    assert link.response(refused).grpc_status[0] == 8
    await trio.sleep(MAX_DELAY_SECONDS)
    assert link.response(99).body == b"response"


async def test_delayed_calls_also_wait_for_the_bytes_of_those_before_them(autojump_clock, nursery):
    link, send = sender(nursery, FixedBodyRoute(bytes(10_000)), RateSettings(0, 1000))
    for number in range(3):
        send(number)
    await trio.sleep(10)
    assert sorted(len(response.body) for response in link.responses.values()) == [0, 10_000, 10_000]


async def test_a_delayed_stream_receives_what_was_sent_meanwhile(autojump_clock, nursery):
    inner = Mock()
    _, send = sender(nursery, StreamedRoute(lambda *arguments: inner), RateSettings(1, 0))
    send(1)
    sink = send(3)
    sink.on_data(b"a", 1)
    sink.on_data(b"b", 2)
    sink.on_end(())
    assert not inner.mock_calls
    await trio.sleep(2)
    sink.on_reset(8)
    assert inner.mock_calls == [call.on_data(b"ab", 3), call.on_end(()), call.on_reset(8)]


async def test_a_delayed_request_leaves_its_memory_to_other_clients(autojump_clock, nursery):
    link, send = sender(nursery, FixedBodyRoute(), RateSettings(1, 0))
    link.peer = charged_peer(budget := small_budget(5000))
    link.peer.account.request_claims[3] = link.peer.account.requests.take(5000)
    send(1)
    send(3)
    assert (budget.requests.used_bytes, budget.standing.used_bytes) == (0, 5000)


async def test_calls_that_give_up_waiting_do_not_delay_later_ones(autojump_clock, nursery):
    link, send = sender(nursery, FixedBodyRoute(), RateSettings(1, 0))
    send(0)
    for number in range(1, 10):
        send(number).on_reset(8)
    await trio.sleep(1)
    send(99)
    assert list(link.responses) == [0, 99]


async def test_a_call_is_refused_if_its_delay_would_leave_no_time_to_serve_it(autojump_clock, nursery):
    limits, link = ClientLimits(RateSettings(1, 0), lambda *_: "client", trio.current_time), FakeLink(nursery)
    head = grpc_head(RANGE)
    head.fields += ((b"grpc-timeout", b"3001m"),)
    for number in range(4):
        limits(head, link.peer, FixedBodyRoute()).serve(link, number, head, b"")
    await trio.sleep(4)
    assert [link.response(number).body for number in range(4)] == [b"response"] * 3 + [b""]
