"""Calls wait behind an earlier watch request of their connection, but only briefly."""

from contextlib import nullcontext
from unittest.mock import Mock

import h2.events
import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.edge.call_order import PREPARATION_SECONDS, WAITING_CALLS, CallOrder
from dualmode.edge.streams import Streams
from dualmode.http.interface import (
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    RequestReceived,
    RequestStarted,
    StreamEnded,
    StreamReset,
)
from dualmode.rpc.grpc.framing import frame, unframed
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.edge.peers import H2Peer, dial, dial_tls
from tests.harness.grpc_client import Client
from tests.harness.servers import make_certificates, start_dualmode, start_proxy
from tests.rpc.fake_link import FakeLink, grpc_head

GRPC = (b"content-type", b"application/grpc")
WATCH = b"/etcdserverpb.Watch/Watch"
PUT = b"/etcdserverpb.KV/Put"


def call(stream_id):
    return RequestReceived(stream_id, grpc_head(PUT), b"")


@pytest.fixture
def order():
    order = CallOrder({WATCH})
    order.give_head_start(1)
    return order


def test_later_head_starts_do_not_prolong_the_wait_of_a_call(order):
    calls, started = [call(stream_id) for stream_id in (1, 3, 5, 7)], []
    for one in calls:
        order.give_head_start(1)
        started.append(order.admit(one) + order.advance())
    assert started == [[], [], calls[:1], calls[1:2]]
    assert order.advance() + order.advance() == calls[2:]
    assert order.is_over


def test_only_the_events_of_waiting_calls_wait_and_the_end_of_the_connection_comes_last(order):
    request, reset = call(3), StreamReset(3, ErrorCode.CANCEL, by_peer=True)
    other, end = DataReceived(1, b"x", 1), ConnectionEnded("", ErrorCode.NO_ERROR)
    assert [order.admit(event) for event in (request, reset, other, end)] == [[], [], [other], [request, reset, end]]


def test_the_waiting_calls_are_bounded(order):
    calls = [call(1 + 2 * number) for number in range(WAITING_CALLS + 1)]
    assert [order.admit(one) for one in calls] == [[]] * WAITING_CALLS + [calls]


def test_a_call_with_a_streamed_request_waits_but_another_watch_does_not(order):
    put, body, watch = RequestStarted(3, grpc_head(PUT)), DataReceived(3, b"x", 1), RequestStarted(5, grpc_head(WATCH))
    assert [order.admit(event) for event in (put, body, watch)] == [[], [], [watch]]
    assert [order.advance() for _ in range(3)] == [[], [], [put, body]]


@pytest.mark.parametrize("check_seconds", [0.01, 60])
async def test_a_call_waits_for_a_preparation_but_only_briefly(check_seconds, nursery, autojump_clock):
    link, streams = FakeLink(nursery), Streams(Account(MemoryBudget(), "test"), lambda: None, {WATCH: 1})
    watch, put, started_at = RequestStarted(1, grpc_head(WATCH)), call(3), []
    watch.head.route, put.head.route = Mock(), Mock(serve=lambda *_: started_at.append(trio.current_time()))
    link.peer.preparations.begin()
    streams.handle(link, [watch, DataReceived(1, b"x", 1), put])
    await trio.sleep(check_seconds)
    link.peer.preparations.end()
    await trio.sleep(1)
    assert started_at == [min(check_seconds, PREPARATION_SECONDS)]


async def count_overtaken_watches(server, *, shares_stream):
    """Send a watch request and a put in one write, 100 times, and count the watches that start after their put."""
    dialling = dial_tls(server.target, server.tls.client_context(), ["h2"]) if server.tls else dial(server.target)
    peer, watch, count = H2Peer(await dialling), 0, 0
    for number in range(100):
        key = b"%d" % number
        watch = watch or peer.open(WATCH, GRPC, end=False)
        peer.h2.send_data(watch, frame(pb.WatchRequest(create_request={"key": key}).SerializeToString()))
        _, body = await peer.request(PUT, frame(pb.PutRequest(key=key).SerializeToString()), GRPC)
        while not (created := [one for one in responses(peer, watch) if one.created]):
            assert not peer.is_ended
            assert not peer.events_of(watch, h2.events.StreamEnded)
            await peer.pump()
        count += created[0].header.revision >= pb.PutResponse.FromString(body[5:]).header.revision
        peer.events.clear()
        if not shares_stream:
            peer.h2.reset_stream(watch)
            watch = 0
            await peer.request(PUT, frame(pb.PutRequest(key=b"other").SerializeToString()), GRPC)
    await peer.stream.aclose()
    return count


def responses(peer, watch):
    return [pb.WatchResponse.FromString(message) for message in unframed(peer.body(watch))]


@pytest.mark.slow
@pytest.mark.parametrize("has_proxy", [False, pytest.param(True, marks=pytest.mark.full)])
async def test_a_watch_starts_before_the_put_that_follows_it(has_proxy, tmp_path):
    with (
        start_dualmode(tmp_path) as member,
        start_proxy(tmp_path, member.url) if has_proxy else nullcontext(member) as server,
        trio.fail_after(60),
    ):
        assert await count_overtaken_watches(server, shares_stream=False) == 0
        assert await count_overtaken_watches(server, shares_stream=True) == 0


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("engine", ["native", "h2"])
async def test_a_put_also_stays_behind_a_watch_whose_token_the_proxy_checks(engine, tmp_path):
    (tmp_path / "users").write_text("interop-client:secret\n")
    flags = (f"--user-credentials={tmp_path}/users", f"--http2-engine={engine}")
    with (
        start_dualmode(tmp_path, flags=("--bcrypt-cost=4",)) as member,
        start_proxy(tmp_path, member.url, make_certificates(tmp_path / "certs"), flags=flags) as proxy,
        Client(member.target) as direct,
        trio.fail_after(60),
    ):
        for name in ("root", "interop-client"):
            direct.UserAdd(name=name, password="secret")
            direct.UserGrantRole(user=name, role="root")
        direct.AuthEnable()
        # A put does not wait for a check that a busy machine has stalled.
        assert await count_overtaken_watches(proxy, shares_stream=False) <= 3
        assert await count_overtaken_watches(proxy, shares_stream=True) <= 3


@pytest.mark.parametrize("iterations", [2, 6])
@pytest.mark.parametrize("is_ended", [False, True])
async def test_a_request_on_an_open_watch_stream_gets_its_whole_head_start(iterations, is_ended, nursery):
    link, streams = FakeLink(nursery), Streams(Account(MemoryBudget(), "test"), lambda: None, {WATCH: iterations})
    watch, put = RequestStarted(1, grpc_head(WATCH)), call(3)
    watch.head.route, put.head.route = Mock(), Mock()
    streams.handle(link, [watch])
    if is_ended:
        streams.end(1)
        streams.sinks[1] = Mock()  # Another call that has this stream's number.
    streams.handle(link, [DataReceived(1, b"x", 1), put])
    waited = 0
    while not put.head.route.serve.called and waited < 20:
        await trio.lowlevel.checkpoint()
        waited += 1
    assert waited == 0 if is_ended else iterations <= waited <= iterations + 3


async def test_a_call_waits_until_all_preparations_have_ended(nursery, autojump_clock):
    link, streams = FakeLink(nursery), Streams(Account(MemoryBudget(), "test"), lambda: None, {WATCH: 1})
    watch, put = RequestStarted(1, grpc_head(WATCH)), call(3)
    watch.head.route, put.head.route = Mock(), Mock()
    for _ in range(2):
        link.peer.preparations.begin()
    streams.handle(link, [watch, DataReceived(1, b"x", 1), put])
    for is_started in (False, False, True):
        await trio.sleep(PREPARATION_SECONDS / 10)
        assert put.head.route.serve.called == is_started
        if not is_started:
            link.peer.preparations.end()


@pytest.mark.parametrize("event", [DataReceived(1, b"x", 1), StreamEnded(1, ())], ids=["data", "end"])
def test_a_bug_in_a_call_resets_that_call_and_not_the_one_before(event):
    link, streams = Mock(peer=FakeLink().peer), Streams(Account(MemoryBudget(), "test"), lambda: None, {})
    broken, other = RequestStarted(1, grpc_head(PUT)), call(3)
    sink = Mock(**{"on_data.side_effect": ValueError, "on_end.side_effect": ValueError})
    broken.head.route, other.head.route = Mock(serve=lambda *_: sink), Mock()
    streams.handle(link, [broken, other, event])
    link.reset_stream.assert_called_once_with(1, ErrorCode.INTERNAL_ERROR)
    assert list(streams.sinks) == [3]
