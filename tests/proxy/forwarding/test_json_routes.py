"""JSON requests reach the members as gRPC. The test plays the member, except where it starts one."""

from __future__ import annotations

import base64
import gc
import json
import sys
from dataclasses import replace

import httpx
import pytest
from trio.testing import wait_all_tasks_blocked
from wsproto.connection import Connection, ConnectionType
from wsproto.events import TextMessage
from wsproto.frame_protocol import CloseReason

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.http.interface import ErrorCode, RequestHead
from dualmode.proxy.forwarding.json_routes import forwarding_routes
from dualmode.proxy.limits import UNSENT_BYTES
from dualmode.rpc.departed_clients import DepartedClients
from dualmode.rpc.gateway.json_encode import encode
from dualmode.rpc.gateway.routes import upgraded
from dualmode.rpc.grpc.framing import frame, prefix
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.harness.servers import make_certificates, start_dualmode, start_etcd, start_proxy
from tests.proxy.fake_upstreams import HEAD, FakeUpstreams
from tests.rpc.fake_link import FakeLink

MIB = 1024 * 1024
LIMIT_BYTES = 1000
LARGE = pb.RangeResponse(kvs=[{"key": b"k%d" % n, "value": bytes(1000)} for n in range(2000)], count=2000)


class Proxy:
    """The JSON routes between one client and one member."""

    def __init__(self, nursery, limit_bytes=LIMIT_BYTES):
        self.upstreams, self.link, self.departed = FakeUpstreams(), FakeLink(nursery), DepartedClients()
        self.routes = forwarding_routes(self.upstreams, self.departed, limit_bytes, 0)
        self.received, self.response = self.upstreams.received, self.link.response()

    async def post(self, path, body=b"{}", *fields, stream_id=1):
        head = RequestHead(b"POST", b"http", b"here", path, fields)
        sink = self.routes[path].serve(self.link, stream_id, head, body)
        await wait_all_tasks_blocked()
        return sink

    async def send(self, data):
        """Send a part of the response to the latest call."""
        self.received[-1].sink.on_head(200, HEAD)
        self.received[-1].sink.on_data(data, len(data))
        await wait_all_tasks_blocked()

    async def error(self):
        await wait_all_tasks_blocked()
        return int(self.response.field(b":status")), json.loads(self.response.body)["code"]


@pytest.fixture
async def proxy(nursery):
    return Proxy(nursery)


def put_of(size_bytes):
    return json.dumps({"key": "aw==", "value": base64.b64encode(bytes(size_bytes)).decode()}).encode()


@pytest.mark.parametrize(
    "fields",
    [(), ((b"grpc-metadata-connection", b"grpcgateway-accept"),), ((b"grpc-metadata-grpcgateway-accept", b""),)],
)
async def test_every_call_is_marked_so_that_the_proxys_certificate_does_not_count(proxy, fields):
    for stream_id, path in enumerate(path for path in proxy.routes if path.startswith(b"/v3/")):
        await proxy.post(path, b"{}", (b"authorization", b"t"), *fields, stream_id=stream_id)
        assert len(proxy.received) == stream_id + 1
        assert proxy.received[-1].head.get(b"grpcgateway-accept") is not None
        assert proxy.received[-1].head.get(b"authorization") == b"t"


async def test_a_token_is_forwarded_without_the_prefix_that_etcd_3_5_rejects(proxy):
    await proxy.post(b"/v3/kv/range", b"{}", (b"authorization", b"Bearer t"))
    assert proxy.received[0].head.get(b"authorization") == b"t"


@pytest.mark.parametrize("first_bytes", [1, 4, 5, 6])
@pytest.mark.parametrize("message", [LARGE, pb.RangeResponse(count=1), pb.RangeResponse()], ids=["large", "small", "0"])
async def test_a_response_is_converted_however_it_is_split(proxy, message, first_bytes):
    await proxy.post(b"/v3/kv/range")
    data = frame(message.SerializeToString())
    for part in (data[:first_bytes], data[first_bytes:]):
        await proxy.send(part)
    assert not proxy.response.is_ended
    proxy.received[0].end()
    await wait_all_tasks_blocked()
    assert (proxy.response.body.decode(), proxy.response.is_ended) == (encode(message), True)
    assert (proxy.upstreams.acknowledged_bytes, proxy.upstreams.reserved_for) == (len(data), None)


async def test_a_large_response_is_streamed_at_the_pace_of_the_client(proxy):
    await proxy.post(b"/v3/kv/range")
    data = frame(LARGE.SerializeToString())
    await proxy.send(data[:10_000])
    assert len(proxy.response.body) > 10_000
    assert (proxy.upstreams.acknowledged_bytes, proxy.upstreams.reserved_for) == (10_000, None)
    proxy.link.unsent = 2 * UNSENT_BYTES
    await proxy.send(data[10_000:MIB])
    assert len(proxy.response.body) < UNSENT_BYTES
    assert (proxy.upstreams.acknowledged_bytes, proxy.upstreams.reserved_for) == (10_000, proxy.link.peer)
    proxy.link.unsent = 0
    proxy.link.sinks[1].on_drained()
    await wait_all_tasks_blocked()
    assert len(proxy.response.body) > MIB
    assert proxy.upstreams.acknowledged_bytes == MIB

    proxy.link.sinks[1].on_reset(ErrorCode.CANCEL)
    await wait_all_tasks_blocked()
    assert (proxy.received[0].reset_code, proxy.upstreams.reserved_for) == (ErrorCode.CANCEL, None)


@pytest.mark.parametrize(("sent_bytes", "status"), [(MIB, None), (MIB, 0), (None, 14)])
async def test_a_large_response_that_fails_is_neither_completed_nor_repeated(proxy, sent_bytes, status):
    await proxy.post(b"/v3/kv/range")
    await proxy.send(frame(LARGE.SerializeToString())[:sent_bytes])
    if status is None:
        proxy.received[0].lose(True)
    else:
        proxy.received[0].end(status, b"stopped")
    await wait_all_tasks_blocked()
    assert (proxy.response.is_ended, proxy.response.reset_code) == (False, ErrorCode.INTERNAL_ERROR)
    assert len(proxy.received) == 1


async def test_a_read_is_repeated_when_its_member_is_lost(proxy):
    await proxy.post(b"/v3/kv/range", b'{"key": "aw=="}')
    proxy.received[0].lose(True)
    await wait_all_tasks_blocked()
    assert [call.messages for call in proxy.received] == [[pb.RangeRequest(key=b"k").SerializeToString()]] * 2


async def test_a_write_fails_when_its_member_is_lost(proxy):
    await proxy.post(b"/v3/kv/put")
    proxy.received[0].lose(True)
    assert (await proxy.error(), len(proxy.received)) == ((503, Code.UNAVAILABLE), 1)


@pytest.mark.parametrize(
    ("path", "degradation", "has_begun", "moves"),
    [
        (b"/v3/kv/range", "", False, True),
        (b"/v3/kv/put", "", False, False),
        (b"/v3/kv/range", "it has no leader", False, False),
        (b"/v3/kv/range", "", True, False),
    ],
)
async def test_only_a_read_without_a_response_moves_to_a_healthy_member(proxy, path, degradation, has_begun, moves):
    await proxy.post(path)
    proxy.upstreams.degradation = degradation
    if has_begun:
        await proxy.send(b"\0")
    assert proxy.received[0].sink.should_move() == moves


@pytest.mark.parametrize(("path", "calls"), [(b"/v3/kv/put", 0), (b"/v3/kv/range", 1)])
async def test_a_write_is_not_sent_after_its_client_has_left(proxy, path, calls):
    proxy.upstreams.is_available = False
    await proxy.post(path)
    proxy.link.reset_by_client.add(1)
    proxy.upstreams.is_available = True
    proxy.upstreams.finish_round()
    await wait_all_tasks_blocked()
    assert len(proxy.received) == calls


@pytest.mark.parametrize("path", [b"/v3/lock/lock", b"/v3beta/election/campaign"])
async def test_a_lock_request_is_cancelled_as_soon_as_its_client_has_left(proxy, path):
    await proxy.post(path)
    proxy.link.reset_by_client.add(1)
    proxy.departed.check()
    assert (await proxy.error(), proxy.received[0].reset_code) == ((499, Code.CANCELLED), ErrorCode.CANCEL)


async def test_a_body_within_the_proxys_limit_is_converted_without_asking(proxy):
    await proxy.post(b"/v3/kv/put", b"{}".ljust(2 * LIMIT_BYTES))
    assert [call.messages for call in proxy.received] == [[b""]]


async def test_a_member_is_asked_once_about_a_size_beyond_the_proxys_limit(proxy):
    body = put_of(5000)
    await proxy.post(b"/v3/kv/put", body)
    assert (proxy.received[0].body, proxy.received[0].is_ended) == (prefix(len(body) // 2), True)
    proxy.received[0].fail(13, b"unexpected EOF")
    await wait_all_tasks_blocked()
    await proxy.post(b"/v3/kv/put", body, stream_id=5)
    request = pb.PutRequest(key=b"k", value=bytes(5000)).SerializeToString()
    assert [call.messages for call in proxy.received[1:]] == [[request]] * 2
    proxy.link.sinks[1].on_reset(ErrorCode.CANCEL)
    await wait_all_tasks_blocked()
    assert [call.reset_code for call in proxy.received[1:]] == [ErrorCode.CANCEL, None]


async def test_the_question_about_a_size_has_no_header_that_a_member_could_refuse_first(proxy):
    """A member responds to a malformed timeout with the same code as to a missing message."""
    await proxy.post(b"/v3/kv/put", put_of(5000), (b"grpc-timeout", b"5s"), (b"grpc-metadata-a-bin", b"!"))
    head = proxy.received[0].head
    assert (head.get(b"grpc-timeout"), head.get(b"a-bin")) == (None, None)


async def test_the_question_about_a_size_has_the_callers_token_and_the_mark(proxy):
    """A dualmode member identifies the caller of a large message before it reads that."""
    await proxy.post(b"/v3/kv/put", put_of(5000), (b"authorization", b"t"))
    head = proxy.received[0].head
    assert (head.get(b"authorization"), head.get(b"grpcgateway-accept")) == (b"t", b"*/*")


@pytest.mark.parametrize(
    ("code", "message", "status"),
    [(8, b"grpc: received message larger than max", 429), (14, b"etcdserver: no leader", 503), (13, b"", 500)],
)
async def test_a_size_that_no_member_has_accepted_is_not_converted(proxy, code, message, status):
    await proxy.post(b"/v3/kv/put", b"!" * 5000)
    proxy.received[0].fail(code, message)
    assert (await proxy.error(), len(proxy.received)) == ((status, code), 1)


@pytest.mark.parametrize(("limit_bytes", "objects"), [(LIMIT_BYTES, 1000), (2 * MIB, 5000)])
async def test_a_refused_body_is_freed_without_the_garbage_collector(nursery, request, limit_bytes, objects):
    proxy, body = Proxy(nursery, limit_bytes), txn_of(objects)
    request.addfinalizer(gc.enable)
    gc.disable()
    references = sys.getrefcount(body)
    await proxy.post(b"/v3/kv/txn", body)
    proxy.received[0].fail(8, b"too much")
    assert await proxy.error() == (429, 8)
    assert sys.getrefcount(body) == references


def txn_of(objects):
    return b'{"success":[%b]}' % b",".join([b"{}"] * objects)


@pytest.mark.parametrize(
    ("code", "message", "status"),
    [
        (3, b"etcdserver: user name is empty", 400),
        (16, b"etcdserver: invalid auth token", 401),
        (3, b"etcdserver: too many operations in txn request", 400),
    ],
)
async def test_a_long_transaction_that_a_member_would_not_parse_is_not_converted(nursery, code, message, status):
    proxy = Proxy(nursery, 2 * MIB)
    await proxy.post(b"/v3/kv/txn", b"!" + txn_of(5000), (b"authorization", b"t"))
    (question,) = proxy.received
    assert (question.head.get(b"authorization"), question.head.get(b"grpcgateway-accept")) == (b"t", b"*/*")
    request = pb.TxnRequest.FromString(question.messages[0])
    assert (len(request.success), len(request.failure)) == (0, 21)
    assert all(one.request_range.serializable for one in request.failure)
    question.fail(code, message)
    assert (await proxy.error(), len(proxy.received)) == ((status, code), 1)
    assert message in proxy.response.body


async def test_a_long_transaction_needs_no_permission_for_the_key_of_the_question(nursery):
    proxy = Proxy(nursery, 2 * MIB)
    await proxy.post(b"/v3/kv/txn", txn_of(30_000))
    proxy.received[0].fail(7, b"etcdserver: permission denied")
    await wait_all_tasks_blocked()
    assert len(pb.TxnRequest.FromString(proxy.received[1].messages[0]).success) == 30_000


@pytest.mark.parametrize(("path", "objects"), [(b"/v3/kv/put", 30_000), (b"/v3/kv/txn", 400_000)])
async def test_too_many_values_are_refused_without_asking(proxy, path, objects):
    await proxy.post(path, txn_of(objects))
    assert (await proxy.error(), proxy.received) == ((400, Code.INVALID_ARGUMENT), [])


@pytest.mark.parametrize(
    ("limit_bytes", "memory_limit_bytes", "largest_bytes"),
    [(2 * MIB, 0, 256 * MIB), (2 * MIB, 120 * MIB, 10 * MIB), (20 * MIB, 120 * MIB, 20 * MIB)],
)
def test_the_memory_limit_bounds_a_body_unless_the_proxys_own_limit_is_higher(
    limit_bytes, memory_limit_bytes, largest_bytes
):
    routes = forwarding_routes(FakeUpstreams(), DepartedClients(), limit_bytes, memory_limit_bytes)
    assert routes[b"/v3/kv/put"].body_limit == 2 * largest_bytes


def open_websocket(proxy, memory_limit_bytes):
    """Return the budget, and a function that sends a part of a message and returns the codes of close frames."""
    budget = MemoryBudget(memory_limit_bytes)
    proxy.link.peer = replace(proxy.link.peer, account=Account(budget, "here:1"))
    fields = (b"upgrade", b"websocket"), (b"sec-websocket-version", b"13"), (b"sec-websocket-key", b"A" * 22 + b"==")
    head = RequestHead(b"GET", b"http", b"here", b"/v3/kv/put", fields, b"1.1")
    sink = upgraded(proxy.routes[head.path]).serve(proxy.link, 1, head, b"")
    client = Connection(ConnectionType.CLIENT)

    def send(text, is_last=False):
        sink.on_data(client.send(TextMessage(text, message_finished=is_last)), 0)
        client.receive_data(bytes(proxy.response.body))
        return [event.code for event in client.events()]

    return budget, send


async def test_a_websocket_takes_a_message_that_a_member_accepts(proxy):
    _, send = open_websocket(proxy, 0)
    assert send(put_of(3 * LIMIT_BYTES).decode(), is_last=True) == []
    await wait_all_tasks_blocked()
    assert len(proxy.received) == 1


async def test_a_websockets_message_beyond_the_proxys_own_limit_is_charged_to_the_memory_budget(proxy):
    budget, send = open_websocket(proxy, 16 * MIB)
    assert (send(" " * LIMIT_BYTES), budget.standing.used_bytes) == ([], 0)
    assert (send(" " * (MIB - LIMIT_BYTES)), budget.standing.used_bytes) == ([], MIB)
    assert [send(" " * MIB) for _ in range(4)] == [[], [], [], [CloseReason.TRY_AGAIN_LATER]]
    proxy.link.peer.account.end_stream(1)
    assert budget.standing.used_bytes == 0


def enable_authentication(client):
    """Return a token of root."""
    root = {"name": "root", "password": "p"}
    steps = {"user/add": root, "role/add": {"name": "root"}, "user/grant": {"user": "root", "role": "root"}}
    for path, body in (steps | {"enable": {}}).items():
        client.post(f"/v3/auth/{path}", json=body).raise_for_status()
    return client.post("/v3/auth/authenticate", json=root).json()["token"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("start", [start_etcd, start_dualmode])
def test_the_members_limits_apply_without_any_option_of_the_proxy(tmp_path, start):
    flags = (f"--max-request-bytes={16 * MIB}", "--max-txn-ops=50000", "--bcrypt-cost=4")
    with (
        start(tmp_path, flags=flags) as member,
        start_proxy(tmp_path, member.url) as proxy,
        httpx.Client(base_url=proxy.url, timeout=60) as client,
    ):
        client.headers["authorization"] = enable_authentication(client)
        refusal = client.post("/v3/kv/put", content=b"!" * 40 * MIB)
        assert (refusal.status_code, "larger than max" in refusal.text) == (429, True)
        assert client.post("/v3/kv/put", content=put_of(15 * MIB)).status_code == 200
        (kv,) = client.post("/v3/kv/range", json={"key": "aw=="}).json()["kvs"]
        assert base64.b64decode(kv["value"]) == bytes(15 * MIB)
        reads = [{"request_range": {"key": "YQ=="}}] * 50_000
        assert len(client.post("/v3/kv/txn", json={"success": reads}).json()["responses"]) == 50_000


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("start", [start_etcd, start_dualmode])
def test_a_caller_without_a_token_gains_nothing_from_the_proxys_certificate(tmp_path, start):
    """A dualmode member lists the members to a JSON client that presents this certificate itself."""
    tls = make_certificates(tmp_path / "certs").without_user()
    with (
        start(tmp_path, tls, ("--bcrypt-cost=4",)) as member,
        start_proxy(tmp_path, member.url, flags=tuple(tls.client_flags())) as proxy,
        httpx.Client(base_url=proxy.url) as client,
    ):
        token = enable_authentication(client)
        for path in ("/v3/kv/range", "/v3/kv/put", *["/v3/cluster/member/list"] * (start is start_dualmode)):
            assert "user name is empty" in client.post(path, json={"key": "aw=="}).text
            assert client.post(path, json={"key": "aw=="}, headers={"authorization": token}).status_code == 200
