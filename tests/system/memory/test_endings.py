"""What a call held is freed when it ends, at any stage and in any way, without the help of the garbage collector."""

import gc
import itertools
import socket
import struct
import threading
import tracemalloc
from contextlib import contextmanager

import pytest
import trio
from google.protobuf.json_format import MessageToJson
from wsproto import ConnectionType, WSConnection
from wsproto.events import Request, TextMessage

from dualmode.api import etcdserverpb as pb
from dualmode.api import v3lockpb
from dualmode.api.methods import METHODS
from dualmode.rpc.grpc.framing import frame
from dualmode.storage.view import View
from tests.budgets import is_unused
from tests.edge.peers import dial
from tests.system.memory.site import PATIENCE_SECONDS, TARGETS, running_site
from tests.tiers import full_except

pytestmark = pytest.mark.slow

#: What the servers may keep, such as the state of spare connections. One leaked call of most kinds takes more.
_KEPT_BYTES = 500_000
#: The request is half sent, it is sent completely, or its response has begun.
_STAGES = ("sending", "sent", "receiving")
#: The protocol, and how its call ends.
_ENDINGS = (
    *itertools.product(("grpc", "json"), ("cancel", "disconnect")),
    *(("grpc", "timeout"), ("http1", "disconnect"), ("websocket", "disconnect")),
)
_PADDING = bytes(200_000)


def calls_of(server):
    """Return each kind of call by name, as its method and its request."""
    large, lock = server.under(b"a"), server.prefix + b"lock"
    read, delete = {"request_range": large}, {"request_delete_range": {"key": server.prefix + b"none"}}
    padded = [{"key": server.prefix + b"none", "target": "VALUE", "value": _PADDING}]
    return {
        "get": ("etcdserverpb.KV/Range", pb.RangeRequest(key=server.prefix + b"value/000")),
        "list": ("etcdserverpb.KV/Range", pb.RangeRequest(**large)),
        "sorted list": ("etcdserverpb.KV/Range", pb.RangeRequest(**large, sort_order="DESCEND", sort_target="VALUE")),
        "streamed list": ("etcdserverpb.KV/RangeStream", pb.RangeRequest(**large)),
        "reading transaction": ("etcdserverpb.KV/Txn", pb.TxnRequest(compare=padded, failure=[read, read])),
        "writing transaction": ("etcdserverpb.KV/Txn", pb.TxnRequest(success=[delete, read])),
        "snapshot": ("etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest()),
        "watch": ("etcdserverpb.Watch/Watch", pb.WatchRequest(create_request=large | {"start_revision": 1})),
        "watch of a long key": ("etcdserverpb.Watch/Watch", pb.WatchRequest(create_request={"key": lock + _PADDING})),
        "keep-alive": ("etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1)),
        "waiting lock": ("v3lockpb.Lock/Lock", v3lockpb.LockRequest(name=lock, lease=2)),
    }


async def end_over_http2(server, method, request, protocol, ending, stage):
    """Start a call and end it. Return the connection."""
    row, client = METHODS[method], await server.connect()
    path = f"/{method}" if protocol == "grpc" else row.json_paths[0]
    body = frame(request.SerializeToString()) if protocol == "grpc" else MessageToJson(request).encode()
    fields = [("grpc-timeout", "30m")] if ending == "timeout" else []
    is_complete = stage != "sending"
    ends = is_complete and not method.endswith(("Watch", "KeepAlive"))
    stream_id = await client.open(path, body if is_complete else body[: len(body) // 2], *fields, ends=ends)
    if stage == "receiving":
        await client.first_bytes(stream_id)
    if ending == "cancel":
        await client.cancel(stream_id)
    elif ending == "timeout":
        await trio.sleep(0.03)
        await client.finish(stream_id)
    else:
        await client.stream.aclose()
    return client.stream


async def end_over_http1(server, method, request, protocol, _, stage):
    stream, path, text = await dial(server.address), METHODS[method].json_paths[0], MessageToJson(request)
    if protocol == "websocket":
        websocket = WSConnection(ConnectionType.CLIENT)
        await stream.send_all(websocket.send(Request("localhost", path)))
        while not list(websocket.events()):
            websocket.receive_data(await stream.receive_some())
        data = websocket.send(TextMessage(text))
    else:
        data = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode()
    await stream.send_all(data[: len(data) // 2] if stage == "sending" else data)
    if stage == "receiving":
        await stream.receive_some(100)
    # After a plain close, the server would wait 5 s for a client that might only have half-closed.
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await stream.aclose()
    return stream


def cases_of(name, method):
    for (protocol, ending), stage in itertools.product(_ENDINGS, _STAGES):
        is_possible = protocol == "grpc" or METHODS[method].json_paths
        never_responds = name == "waiting lock" and stage == "receiving"
        # A client that lets a deadline pass has sent its request, and then reads.
        never_expires = ending == "timeout" and stage != "sent"
        if is_possible and not never_responds and not never_expires:
            yield protocol, ending, stage


@contextmanager
def without_collector():
    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()
        gc.enable()


def open_views():
    return sum(type(one) is View and one._snapshot is not None for one in gc.get_objects())


def buffer_bytes():
    """Return the size of all allocations that are large enough to be buffers."""
    return sum(trace.size for trace in tracemalloc.take_snapshot().traces if trace.size >= 16_000)


async def settles(condition):
    with trio.move_on_after(PATIENCE_SECONDS):
        pause_seconds = 0.002
        while not condition():  # noqa: ASYNC110
            await trio.sleep(pause_seconds := min(2 * pause_seconds, 1))
        return True
    return False


@pytest.mark.parametrize("target", full_except(TARGETS, "member"))
async def test_a_call_that_ends_early_leaves_nothing_behind(tmp_path, target):
    async with running_site(tmp_path) as site:
        server, writer = site[target], await site["member"].connect()
        await writer.fill(b"a", 12, 100_000)
        await writer.fill(b"value", 1, 600_000)
        for lease in (1, 2):
            assert await writer.call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=3600)) == "ok"
        assert await writer.call("KV/Put", pb.PutRequest(key=site["member"].prefix + b"lock/1", lease=1)) == "ok"
        views, threads = open_views(), threading.active_count()

        def is_refunded():
            return all(is_unused(one.budget) for one in site.values())

        for name, (method, request) in calls_of(server).items():
            if name != "waiting lock":  # This fills the caches.
                await end_over_http2(server, method, request, "grpc", "disconnect", "receiving")
            with without_collector():
                for case in cases_of(name, method):
                    end = end_over_http2 if case[0] in ("grpc", "json") else end_over_http1
                    with trio.fail_after(PATIENCE_SECONDS):
                        stream = await end(server, method, request, *case)
                        assert await writer.call("KV/Range", pb.RangeRequest(key=b"none")) == "ok"
                    assert await settles(is_refunded), (name, *case)
                    await stream.aclose()
                if name == "watch of a long key" and target != "member":
                    gc.collect()  # The parts of a proxy's upstream watch stream form cycles, which hold its keys.
                assert await settles(lambda: buffer_bytes() < _KEPT_BYTES), (name, buffer_bytes())
                assert await settles(lambda: open_views() == views), name
        assert threading.active_count() <= threads + 2, "snapshots are built by one thread at a time"
