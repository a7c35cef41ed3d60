"""End-to-end calls from third-party gRPC and HTTP clients over real sockets, on each HTTP/2 engine."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

os.environ.setdefault("GRPC_VERBOSITY", "ERROR")

import grpc
import httpx
import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.http.engines import ENGINES
from dualmode.http.options import Http2Options
from dualmode.rpc.access_guard import AccessGuard
from dualmode.rpc.calls import Kind, Method, ServerStream, UnaryCall
from dualmode.rpc.gateway.routes import JsonNotFoundRoute, json_routes
from dualmode.rpc.grpc.routes import UnknownMethodRoute, grpc_routes
from dualmode.rpc.http_access import AccessRules
from dualmode.rpc.method_table import MethodTable, Shared
from tests.edge.peers import serving

LIMIT = 100_000


def put(call: UnaryCall, message: bytes) -> None:
    """Respond inline, later, with an error or never, depending on the key."""
    request = pb.PutRequest.FromString(message)
    response = pb.PutResponse(prev_kv={"key": request.key, "value": request.value}).SerializeToString()
    if request.key == b"later":
        call.spawn(reply_later, call, response)
    elif request.key == b"error":
        raise errors.EMPTY_KEY
    elif request.key != b"never":
        call.reply(response)


async def reply_later(call: UnaryCall, response: bytes) -> None:
    await trio.sleep(0.01)
    call.reply(response)


async def watch(stream: ServerStream) -> None:
    """Respond to each request with as many messages as its watch ID. A negative ID causes an error."""
    while (message := await stream.receive()) is not None:
        watch_id = pb.WatchRequest.FromString(message).cancel_request.watch_id
        if watch_id < 0:
            raise errors.COMPACTED
        for _ in range(watch_id):
            await stream.send(pb.WatchResponse(watch_id=watch_id, cancel_reason="x" * 1000).SerializeToString())


async def range_stream(stream: ServerStream) -> None:
    """Send as many responses as the request's limit."""
    message = await stream.receive()
    assert message is not None
    for number in range(pb.RangeRequest.FromString(message).limit):
        await stream.send(pb.RangeStreamResponse(range_response={"count": number}).SerializeToString())


TABLE = MethodTable(
    [
        Method("etcdserverpb.KV", "Put", Kind.UNARY, pb.PutRequest, pb.PutResponse, put),
        Method("etcdserverpb.Watch", "Watch", Kind.BIDI, pb.WatchRequest, pb.WatchResponse, watch),
        Method(
            "etcdserverpb.KV", "RangeStream", Kind.SERVER_STREAM, pb.RangeRequest, pb.RangeStreamResponse, range_stream
        ),
    ],
    Shared(receive_limit_bytes=LIMIT),
)


@asynccontextmanager
async def running(engine: str) -> AsyncIterator[str]:
    builder = MuxBuilder().guard(AccessGuard(AccessRules([], ["*"])))
    for path, route in grpc_routes(TABLE).items():
        builder.grpc(path, route)
    for path, route in json_routes(TABLE).items():
        builder.path(path, route)
    builder.grpc_fallback(UnknownMethodRoute(TABLE)).prefix(b"/v3/", JsonNotFoundRoute())
    options = ServerOptions(
        http2=lambda classify: ENGINES[engine].server(classify, Http2Options()),
        on_tick=(TABLE.shared.deadlines.tick,),
    )
    async with serving(builder.build(), options=options) as (_, address):
        yield address


engines = pytest.mark.parametrize("engine", list(ENGINES))


async def with_client(engine: str, use: Callable[[grpc.Channel], Any]) -> Any:
    """Run the client in a thread, because grpcio blocks."""
    async with running(engine) as address:
        with grpc.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            return await trio.to_thread.run_sync(use, channel)


def unary(channel: grpc.Channel, path: str, message: bytes, **more: Any) -> bytes:
    response = channel.unary_unary(path)(message, timeout=more.pop("timeout", 10), **more)
    assert isinstance(response, bytes)
    return response


def put_message(key: bytes, value: bytes = b"") -> bytes:
    return bytes(pb.PutRequest(key=key, value=value).SerializeToString())


@engines
@pytest.mark.parametrize("compression", [grpc.Compression.NoCompression, grpc.Compression.Gzip])
@pytest.mark.parametrize("key", [b"now", b"later"])
async def test_a_unary_call_from_grpcio_succeeds(engine: str, compression: grpc.Compression, key: bytes) -> None:
    """The handler echoes the value, inline for the key "now" and from a task for "later"."""
    value = bytes(range(256)) * 300
    call = partial(unary, path="/etcdserverpb.KV/Put", message=put_message(key, value), compression=compression)
    response = await with_client(engine, call)
    assert pb.PutResponse.FromString(response).prev_kv.value == value


@engines
@pytest.mark.parametrize(
    ("path", "message", "more", "status"),
    [
        ("/etcdserverpb.KV/Put", put_message(b"error"), {}, (3, "etcdserver: key is not provided")),
        ("/etcdserverpb.KV/Get", b"", {}, (12, "unknown method Get for service etcdserverpb.KV")),
        ("/a.B/Get", b"x" * 300_000, {}, (12, "unknown service a.B")),
        (
            "/etcdserverpb.KV/Put",
            put_message(b"", b"x" * LIMIT),  # tag and length are four bytes more
            {},
            (8, f"grpc: received message larger than max ({LIMIT + 4} vs. {LIMIT})"),
        ),
        (
            "/etcdserverpb.KV/Put",
            put_message(b"now", b"x" * 1000),
            {"compression": grpc.Compression.Deflate},
            (12, 'grpc: Decompressor is not installed for grpc-encoding "deflate"'),
        ),
        ("/etcdserverpb.KV/Put", put_message(b"never"), {"timeout": 0.2}, (4, None)),
    ],
)
async def test_a_failed_call_reports_its_status_to_grpcio(
    engine: str, path: str, message: bytes, more: dict[str, Any], status: tuple[int, str | None]
) -> None:
    """The Put handler raises for the key "error", and does not respond to the key "never"."""

    def use(channel: grpc.Channel) -> None:
        with pytest.raises(grpc.RpcError) as caught:
            unary(channel, path, message, **more)
        code, text = status
        assert caught.value.code().value[0] == code
        assert text is None or caught.value.details() == text

    await with_client(engine, use)


def watch_message(watch_id: int) -> bytes:
    return bytes(pb.WatchRequest(cancel_request={"watch_id": watch_id}).SerializeToString())


@engines
async def test_a_bidirectional_stream_from_grpcio_succeeds(engine: str) -> None:
    """The handler responds to watch ID n with n messages that carry that ID."""

    def use(channel: grpc.Channel) -> list[int]:
        requests = iter([watch_message(number) for number in (1, 0, 300, 2)])
        responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(requests, timeout=10)
        return [pb.WatchResponse.FromString(response).watch_id for response in responses]

    assert await with_client(engine, use) == [1, *[300] * 300, 2, 2]


@engines
async def test_a_stream_reports_an_error_after_its_messages(engine: str) -> None:
    """The handler responds to watch ID 1 with one message, and fails with COMPACTED for a negative ID."""

    def use(channel: grpc.Channel) -> None:
        responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(
            iter([watch_message(1), watch_message(-1)]), timeout=10
        )
        assert pb.WatchResponse.FromString(next(responses)).watch_id == 1
        with pytest.raises(grpc.RpcError) as caught:
            next(responses)
        assert caught.value.details() == errors.COMPACTED.message

    await with_client(engine, use)


@pytest.mark.slow
@engines
async def test_a_server_stream_delivers_all_responses_in_order(engine: str) -> None:
    def use(channel: grpc.Channel) -> list[int]:
        call = channel.unary_stream("/etcdserverpb.KV/RangeStream")
        responses = call(pb.RangeRequest(limit=2000).SerializeToString(), timeout=10)
        return [pb.RangeStreamResponse.FromString(response).range_response.count for response in responses]

    assert await with_client(engine, use) == list(range(2000))


@pytest.mark.parametrize("http2", [False, True])
@engines
async def test_the_json_gateway_serves_calls_errors_and_streams_over_http(engine: str, http2: bool) -> None:
    """The Put handler echoes the key "later" and fails for "error" (both in base64).

    The Watch handler sends n messages for watch ID n, and fails with OUT_OF_RANGE (11) for a negative ID.
    """
    async with (
        running(engine) as address,
        httpx.AsyncClient(base_url=f"http://{address}", http1=not http2, http2=http2) as client,
    ):
        response = await client.post("/v3/kv/put", json={"key": "bGF0ZXI=", "value": "Yg=="})
        assert response.json() == {"prev_kv": {"key": "bGF0ZXI=", "value": "Yg=="}}
        assert response.http_version == ("HTTP/2" if http2 else "HTTP/1.1")
        assert response.headers["access-control-allow-origin"] == "*"
        response = await client.post("/v3/kv/put", json={"key": "ZXJyb3I="})
        assert (response.status_code, response.json()["code"]) == (400, 3)
        assert (await client.get("/v3/kv/put")).status_code == 501
        assert (await client.post("/v3/nothing")).status_code == 404
        assert (await client.post("/v3/kv/put", content=b"x" * 3 * LIMIT)).status_code == 429
        body = (
            b'{"cancel_request":{"watch_id":1}}\n{"cancel_request":{"watch_id":"2"}}{"cancel_request":{"watch_id":-1}}'
        )
        lines = (await client.post("/v3/watch", content=body)).text.splitlines()
        assert ['"result"' in line for line in lines] == [True, True, True, False]
        assert '"grpc_code":11' in lines[-1]
