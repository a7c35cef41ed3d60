"""WebSockets to gateway routes, with a wsproto client over an in-memory link."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio
import trio.testing
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Event, Ping, Pong, TextMessage

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.edge.mux import NOT_FOUND
from dualmode.errors import Code, RpcError
from dualmode.http.interface import ErrorCode, RequestHead
from dualmode.http.routing import PeerIdentity, Sink
from dualmode.rpc.access_guard import AccessGuard
from dualmode.rpc.calls import Kind, Method, ServerStream, UnaryCall
from dualmode.rpc.gateway.routes import JsonNotFoundRoute, json_routes, upgraded
from dualmode.rpc.gateway.websocket import WEBSOCKET_HELD_BYTES, WEBSOCKET_MESSAGE_BYTES, WebSocketRoute
from dualmode.rpc.gateway.websocket_handshake import as_post, wants_websocket
from dualmode.rpc.http_access import AccessRules
from dualmode.rpc.metadata import CallMetadata
from dualmode.rpc.method_table import MethodTable
from tests.rpc.fake_link import FakeLink

settle = trio.testing.wait_all_tasks_blocked

KEY = b"dGhlIHNhbXBsZSBub25jZQ=="
ACCEPT = b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="  # both values are from RFC 6455 section 1.3
HANDSHAKE = ((b"upgrade", b"websocket"), (b"sec-websocket-version", b"13"), (b"sec-websocket-key", KEY))


def upgrade_head(*fields: tuple[bytes, bytes], path: bytes = b"/v3/watch", method: bytes = b"GET") -> RequestHead:
    return RequestHead(method, b"http", b"localhost:2379", path, (*HANDSHAKE, *fields), b"1.1")


async def echo(stream: ServerStream) -> None:
    """Echo the key of each watch. Watch ID 9 ends the stream, and 8 fails it."""
    while (message := await stream.receive()) is not None:
        request = pb.WatchRequest.FromString(message).create_request
        if request.watch_id == 9:
            return
        if request.watch_id == 8:
            raise RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
        stream.send_now(pb.WatchResponse(cancel_reason=request.key.decode()).SerializeToString())


def put(call: UnaryCall, message: bytes) -> None:
    request = pb.PutRequest.FromString(message)
    call.reply(pb.PutResponse(prev_kv={"key": request.key}).SerializeToString())


def routes(watch: Any = echo) -> dict[bytes, Any]:
    return json_routes(
        MethodTable(
            [
                Method("etcdserverpb.Watch", "Watch", Kind.BIDI, pb.WatchRequest, pb.WatchResponse, watch),
                Method("etcdserverpb.KV", "Put", Kind.UNARY, pb.PutRequest, pb.PutResponse, put),
            ]
        )
    )


class WebSocketClient:
    """The client end of one WebSocket."""

    def __init__(self, link: FakeLink, head: RequestHead, route: Any = None) -> None:
        self.link = link
        self._frames = Connection(ConnectionType.CLIENT)
        self._seen = 0
        path = head.path.partition(b"?")[0]
        self.sink: Sink | None = WebSocketRoute(route or routes()[path]).serve(link, 1, head, b"")

    def send(self, *events: Event, chunk_bytes: int = 0) -> None:
        """Serialize the events and send them in chunks of `chunk_bytes` bytes."""
        data = b"".join(self._frames.send(event) for event in events)
        for start in range(0, len(data), chunk_bytes or len(data)):
            chunk = data[start : start + (chunk_bytes or len(data))]
            if self.sink is not None:
                self.sink.on_data(chunk, len(chunk))

    def events(self) -> list[Event]:
        body = self.link.response().body
        self._frames.receive_data(body[self._seen :])
        self._seen = len(body)
        return list(self._frames.events())

    def texts(self) -> list[Any]:
        return [json.loads(event.data) for event in self.events() if isinstance(event, TextMessage)]

    def close_codes(self) -> list[int]:
        return [event.code for event in self.events() if isinstance(event, CloseConnection)]


def watch_request(key: str, watch_id: int = 0) -> str:
    """Return the JSON request that creates a watch."""
    return json.dumps({"create_request": {"key": key, "watch_id": watch_id}})


def echoed(key: str) -> dict[str, Any]:
    """Return the JSON response with which `echo` echoes a key."""
    return {"result": {"cancel_reason": key}}


A, B = watch_request("QQ=="), watch_request("Qg==")


async def test_the_handshake_response_accepts_the_upgrade(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    head = client.link.response().head
    assert head is not None
    assert head.get(b":status") == b"101"
    assert head.get(b"upgrade") == b"websocket"
    assert head.get(b"connection") == b"Upgrade"
    assert head.get(b"sec-websocket-accept") == ACCEPT
    assert head.get(b"sec-websocket-protocol") is None


@pytest.mark.parametrize("chunk_bytes", range(1, 40))
async def test_fragmented_text_and_binary_messages_each_get_a_response_for_any_chunk_size(
    nursery: trio.Nursery, chunk_bytes: int
) -> None:
    """A and B are JSON watch requests whose keys the handler echoes. The empty message is ignored."""
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    half = TextMessage(data=A[:7], message_finished=False)
    rest = TextMessage(data=A[7:])
    client.send(half, rest, BytesMessage(data=B.encode()), TextMessage(data=""), chunk_bytes=chunk_bytes)
    await settle()
    assert client.texts() == [echoed("A"), echoed("B")]
    assert not client.link.response().is_ended


async def test_the_end_of_the_call_closes_the_socket(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    # Watch ID 9 makes the handler return.
    client.send(TextMessage(data=watch_request("QQ==", 9)), TextMessage(data=A))
    await settle()
    assert client.close_codes() == [1000]
    assert client.link.response().is_ended


async def test_an_error_is_the_last_message(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    # Watch ID 8 makes the handler fail.
    client.send(TextMessage(data=A), TextMessage(data=watch_request("QQ==", 8)))
    await settle()
    responses = client.texts()
    assert responses[0] == echoed("A")
    assert responses[1]["error"]["grpc_code"] == Code.UNAVAILABLE
    assert client.link.response().is_ended


async def test_invalid_json_is_refused(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    client.send(TextMessage(data="[1]"))
    await settle()
    assert [response["error"]["grpc_code"] for response in client.texts()] == [Code.INVALID_ARGUMENT]


async def test_a_client_that_closes_cancels_the_call(nursery: trio.Nursery) -> None:
    ended = trio.Event()

    async def wait(stream: ServerStream) -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    client = WebSocketClient(FakeLink(nursery), upgrade_head(), routes(wait)[b"/v3/watch"])
    await settle()
    assert not ended.is_set()
    client.send(CloseConnection(code=1001, reason="going"))
    await ended.wait()
    assert client.close_codes() == [1001]
    assert client.link.response().is_ended


async def test_a_close_frame_without_a_code_closes_the_socket(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    assert client.sink is not None
    client.sink.on_data(b"\x88\x80\0\0\0\0", 6)  # a masked close frame with no payload
    assert len(client.close_codes()) == 1
    assert client.link.response().is_ended


async def test_nothing_is_sent_after_the_connection_is_lost(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    assert client.sink is not None
    client.sink.on_reset(ErrorCode.CANCEL)
    await settle()
    assert client.events() == []


async def test_a_ping_gets_a_pong(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    client.send(Ping(payload=b"x"))
    assert client.events() == [Pong(payload=b"x")]


async def test_a_unary_call_takes_one_message(nursery: trio.Nursery) -> None:
    """The first message gets its response and the socket closes, so the second is ignored."""
    client = WebSocketClient(FakeLink(nursery), upgrade_head(path=b"/v3/kv/put"))
    client.send(TextMessage(data='{"key":"QQ=="}'), TextMessage(data='{"key":"Qg=="}'))
    assert [response["prev_kv"] for response in client.texts()] == [{"key": "QQ=="}]
    assert client.link.response().is_ended


def test_an_unknown_path_is_not_found() -> None:
    client = WebSocketClient(FakeLink(), upgrade_head(path=b"/v3/nothing"), JsonNotFoundRoute())
    assert [response["code"] for response in client.texts()] == [Code.NOT_FOUND]


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"\x81\x01a", 1002),  # not masked
        (b"\xc1\x81\0\0\0\0a", 1002),  # a reserved bit
        (b"\x83\x81\0\0\0\0a", 1002),  # a reserved opcode
        (b"\x80\x81\0\0\0\0a", 1002),  # a continuation without a first frame
        (b"\x09\x81\0\0\0\0a", 1002),  # a fragmented ping
        (b"\x81\x81\0\0\0\0\xff", 1007),  # invalid UTF-8
    ],
)
async def test_invalid_frames_close_the_socket(nursery: trio.Nursery, data: bytes, code: int) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    assert client.sink is not None
    client.sink.on_data(data, len(data))
    assert client.close_codes() == [code]
    assert client.link.response().is_ended


async def test_an_oversized_message_closes_the_socket(nursery: trio.Nursery) -> None:
    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    chunk = TextMessage(data="x" * (WEBSOCKET_MESSAGE_BYTES // 4), message_finished=False)
    client.send(*[chunk] * 4)
    assert client.close_codes() == []
    client.send(TextMessage(data="x", message_finished=False))
    assert client.close_codes() == [1009]  # Message Too Big


async def test_a_client_that_floods_is_not_read_from(nursery: trio.Nursery) -> None:
    """Credit is returned only for data that the call has read, and only while the client reads its responses."""
    sent = 0

    async def never_read(stream: ServerStream) -> None:
        await trio.sleep_forever()

    client = WebSocketClient(FakeLink(nursery), upgrade_head(), routes(never_read)[b"/v3/watch"])
    text = json.dumps({"create_request": {"key": "QQ==" * 4000}})
    for _ in range(100):
        client.send(TextMessage(data=text))
        sent += len(text)
    assert client.link.acknowledged_bytes < 2 * WEBSOCKET_HELD_BYTES < sent

    client = WebSocketClient(FakeLink(nursery), upgrade_head())
    client.link.unsent = limits.STREAM_UNSENT_BYTES + 1
    client.send(*[Ping(payload=b"x" * 100)] * 100)
    assert client.link.acknowledged_bytes == 0
    client.link.unsent = 0
    assert client.sink is not None
    client.sink.on_drained()
    # Each ping frame has a header of 6 bytes.
    assert client.link.acknowledged_bytes == 100 * 106


@pytest.mark.parametrize(
    "head",
    [
        upgrade_head(method=b"POST"),
        RequestHead(b"GET", b"http", b"h", b"/v3/watch", HANDSHAKE[:2], b"1.1"),
        RequestHead(b"GET", b"http", b"h", b"/v3/watch", (*HANDSHAKE[:1], *HANDSHAKE[2:]), b"1.1"),
        RequestHead(b"GET", b"http", b"h", b"/v3/watch", (*HANDSHAKE[:2], (b"sec-websocket-key", b"xx")), b"1.1"),
        RequestHead(b"GET", b"http", b"h", b"/v3/watch", (*HANDSHAKE[:2], (b"sec-websocket-key", b"\xff")), b"1.1"),
    ],
)
def test_invalid_handshakes_are_refused(head: RequestHead) -> None:
    """The cases are a POST, a missing key, a missing version, and two malformed keys."""
    client = WebSocketClient(FakeLink(), head)
    response = client.link.response()
    assert response.field(b":status") == b"400"
    assert response.field(b"sec-websocket-version") == b"13"
    assert client.sink is None


PLAIN = PeerIdentity("192.0.2.1:1000", is_tls=False)


@pytest.mark.parametrize(
    ("cors", "fields", "status"),
    [
        (["*"], (), "101"),
        (["*"], ((b"origin", b"http://page"),), "101"),
        (["http://page"], ((b"origin", b"http://page"),), "101"),
        (["http://page"], (), "101"),
        (["http://page"], ((b"origin", b"http://other"), (b"accept-language", b"en")), "403"),
    ],
)
async def test_the_origin_header_is_checked(
    nursery: trio.Nursery, cors: list[str], fields: tuple[tuple[bytes, bytes], ...], status: str
) -> None:
    """An upgrade succeeds (101) unless a browser sends it with an Origin other than one that --cors allows."""
    guard = AccessGuard(AccessRules([], cors), upgraded)
    head = upgrade_head(*fields)
    link = FakeLink(nursery)
    guard(head, PLAIN, routes()[b"/v3/watch"]).serve(link, 1, head, b"")
    assert link.response().field(b":status") == status.encode()


async def test_the_host_whitelist_applies_and_other_routes_are_not_upgraded(nursery: trio.Nursery) -> None:
    """The upgrade is for localhost. It gets 421 if only "other" is whitelisted, and a non-gateway route's own 404."""
    head = upgrade_head()
    link = FakeLink()
    AccessGuard(AccessRules(["other"], []), upgraded)(head, PLAIN, routes()[b"/v3/watch"]).serve(link, 1, head, b"")
    assert link.response().field(b":status") == b"421"
    link = FakeLink()
    AccessGuard(AccessRules([], []), upgraded)(head, PLAIN, NOT_FOUND).serve(link, 1, head, b"")
    assert link.response().field(b":status") == b"404"


def test_upgrade_requests_are_recognised() -> None:
    """Only an HTTP/1.1 request whose Upgrade header lists websocket counts."""
    assert wants_websocket(upgrade_head())
    assert wants_websocket(RequestHead(b"GET", b"", b"", b"/", ((b"upgrade", b"h2c, WebSocket"),), b"1.1"))
    assert not wants_websocket(RequestHead(b"GET", b"", b"", b"/", ((b"upgrade", b"h2c"),), b"1.1"))
    assert not wants_websocket(RequestHead(b"GET", b"", b"", b"/", HANDSHAKE, b"1.0"))
    assert not wants_websocket(RequestHead(b"GET", b"", b"", b"/", HANDSHAKE, b"2"))
    assert not wants_websocket(RequestHead(b"GET", b"", b"", b"/", (), b"1.1"))


@pytest.mark.parametrize(
    ("fields", "token"),
    [
        ((), None),
        (((b"sec-websocket-protocol", b"Bearer, t"),), b"Bearer t"),
        (((b"sec-websocket-protocol", b"Bearer,t"),), b"Bearer t"),
        (((b"sec-websocket-protocol", b"chat"),), None),
        (((b"authorization", b"t"),), b"t"),
        (((b"authorization", b"u"), (b"sec-websocket-protocol", b"Bearer, t")), b"Bearer t"),
        (((b"cookie", b"a=b; token=t; c"),), b"Bearer t"),
        (((b"cookie", b"token=t"), (b"origin", b"http://localhost:2379")), b"Bearer t"),
        (((b"cookie", b"token=t"), (b"origin", b"http://evil")), None),
    ],
)
def test_the_token_is_taken_from_the_handshake(fields: tuple[tuple[bytes, bytes], ...], token: bytes | None) -> None:
    """A token comes from a Bearer subprotocol, the Authorization header, or a cookie that is not cross-origin.

    `as_post` converts the handshake to the POST request that the JSON gateway sees.
    """
    head = as_post(upgrade_head(*fields))
    assert head.method == b"POST"
    assert head.get(b"authorization") == token
    assert head.get(b"upgrade") is None
    assert head.get(b"sec-websocket-key") is None


async def test_the_bearer_subprotocol_is_echoed_and_its_token_reaches_the_handler(nursery: trio.Nursery) -> None:
    seen: list[CallMetadata] = []

    async def record_metadata(stream: ServerStream) -> None:
        seen.append(stream.metadata)  # type: ignore[arg-type]

    head = upgrade_head((b"sec-websocket-protocol", b"Bearer, secret"))
    client = WebSocketClient(FakeLink(nursery), head, routes(record_metadata)[b"/v3/watch"])
    assert client.link.response().field(b"sec-websocket-protocol") == b"Bearer"
    await settle()
    assert [metadata.token for metadata in seen] == ["secret"]


@pytest.mark.parametrize("is_complete", [False, True])
async def test_a_message_that_is_sent_in_parts_arrives_as_one_or_not_at_all(nursery, is_complete):
    message = pb.WatchResponse(watch_id=3, events=[{"kv": {"key": b"k"}}] * 5).SerializeToString()

    async def in_parts(stream):
        for start in range(0, len(message) if is_complete else 12, 4):
            stream.send_part(message[start : start + 4], max(len(message) - start - 4, 0))

    client = WebSocketClient(FakeLink(nursery), upgrade_head(), routes(in_parts)[b"/v3/watch"])
    await settle()
    *parts, close = client.events()
    assert [part.message_finished for part in parts] == [False] * (len(parts) - 1) + [is_complete]
    assert close.code == (1000 if is_complete else 1011)
    if is_complete:
        expected = {"watch_id": "3", "events": [{"kv": {"key": "aw=="}}] * 5}
        assert json.loads("".join(part.data for part in parts)) == {"result": expected}
