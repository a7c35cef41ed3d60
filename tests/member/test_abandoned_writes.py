"""Writes that clients abandon before the member has started on them, over real connections."""

from __future__ import annotations

import json
import socket
import time
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.edge.address import listen_sockets
from dualmode.edge.listener import bind_all
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.http.interface import ErrorCode, Fields
from dualmode.http.native import ClientConnection
from dualmode.limits import TYPICAL_RESPONSE_SECONDS
from dualmode.member.server import MemberServer
from dualmode.rpc.gateway.routes import json_routes
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.method_table import MethodTable
from tests.harness.waiting import until
from tests.member.harness import QUICK_DISK, running_member, submit
from tests.storage.wal.disk import FaultyDisk, no_space_error

PUT = Fields(
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":authority", b"localhost"),
    (b":path", b"/etcdserverpb.KV/Put"),
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
)


@asynccontextmanager
async def serving(member: MemberServer) -> AsyncIterator[int]:
    """Serve the member's client API and yield the port."""
    table, builder = MethodTable(member.methods()), MuxBuilder()
    for path, route in grpc_routes(table).items():
        builder.grpc(path, route)
    for path, json_route in json_routes(table).items():
        builder.path(path, json_route)
    [listener] = bind_all(listen_sockets(["http://127.0.0.1:0"]))
    options = ServerOptions(on_reset=member.replica.pending.note_reset)
    server = Server([listener], builder.build(), options, member.resources.flusher)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        yield listener.listen_socket.target.port
        nursery.cancel_scope.cancel()


class GrpcClient:
    def __init__(self, port: int) -> None:
        self._http = ClientConnection()
        self._http.start(0.0)
        self._sock = socket.create_connection(("127.0.0.1", port))

    def put(self, key: bytes) -> int:
        return self._http.open_stream(PUT, frame(pb.PutRequest(key=key).SerializeToString()), end=True)

    def cancel(self, stream_id: int) -> None:
        self._http.reset_stream(stream_id, ErrorCode.CANCEL)

    def send(self) -> None:
        self._sock.sendall(self._http.take_output())

    def close(self) -> None:
        self._sock.close()


@pytest.mark.parametrize("other_writes", [0, 5])
async def test_a_write_read_together_with_its_cancellation_is_not_applied(tmp_path: Path, other_writes: int) -> None:
    """This happens when the event loop stalls and the client cancels in the meantime."""
    async with running_member(tmp_path, environment=QUICK_DISK) as member, serving(member) as port:
        client = GrpcClient(port)
        client.put(b"first")
        client.send()
        await until(lambda: member.store.get(b"first"))
        client.cancel(client.put(b"given up"))
        for number in range(other_writes):
            client.put(b"other %d" % number)
        client.send()
        client.put(b"last")
        client.send()
        await until(lambda: member.store.get(b"last"))
        assert member.store.get(b"given up") is None
        assert member.store.revision == 3 + other_writes
        client.close()


def json_put(port: int, key: bytes) -> socket.socket:
    """Send a JSON put and return the socket, without reading the response."""
    client = socket.create_connection(("127.0.0.1", port))
    body = json.dumps({"key": b64encode(key).decode()}).encode()
    client.sendall(b"POST /v3/kv/put HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))
    return client


async def test_json_writes_abandoned_while_the_member_is_frozen_are_not_applied(tmp_path: Path) -> None:
    """A departed client looks like a shell client that half-closes and then reads, but its request is older."""
    async with running_member(tmp_path, environment=QUICK_DISK) as member, serving(member) as port:
        for number in range(5):
            json_put(port, b"gone %d" % number).close()
        late = json_put(port, b"late")
        late.shutdown(socket.SHUT_WR)
        time.sleep(2 * TYPICAL_RESPONSE_SECONDS)  # noqa: ASYNC251  # stall the event loop
        await trio.lowlevel.wait_readable(late)
        assert late.recv(4096).startswith(b"HTTP/1.1 499 ")
        response = b""
        with trio.fail_after(20):
            while not response.startswith(b"HTTP/1.1 200 "):  # a busy machine can stall this request too
                with json_put(port, b"shell") as shell:
                    shell.shutdown(socket.SHUT_WR)
                    await trio.lowlevel.wait_readable(shell)
                    response = shell.recv(4096)
        await until(lambda: not member.replica.pending.pending_proposals)
        assert [member.store.count(b"gone", b"gonf"), member.store.get(b"late")] == [0, None]
        assert member.store.get(b"shell") is not None
        late.close()


async def test_writes_abandoned_while_the_disk_is_full_are_not_applied(tmp_path: Path) -> None:
    disk = FaultyDisk()
    async with (
        running_member(tmp_path, disk=disk.calls, disk_full_retry_seconds=0.01) as member,
        serving(member) as port,
    ):
        await submit(member, pb.PutRequest(key=b"a"))
        disk.faults["write"] = no_space_error
        client, closing_client, resetting_client = (GrpcClient(port) for _ in range(3))
        client.put(b"in the log")  # a proposed write cannot be withdrawn
        client.send()
        await until(lambda: len(member.replica.pending.waiting))
        reset_stream_id = resetting_client.put(b"reset")
        resetting_client.send()
        closing_client.put(b"closed")
        closing_client.send()
        shell = json_put(port, b"half closed")
        await until(lambda: len(member.replica.pending.incoming) == 3)
        resetting_client.cancel(reset_stream_id)
        resetting_client.send()
        closing_client.close()
        shell.shutdown(socket.SHUT_WR)
        await trio.sleep(0.3)  # as long as a typical response takes
        disk.faults.clear()
        await until(lambda: not member.replica.pending.pending_proposals)
        assert member.store.get(b"in the log") is not None
        assert [member.store.get(key) for key in (b"reset", b"closed", b"half closed")] == [None] * 3
        with trio.fail_after(5):
            await trio.lowlevel.wait_readable(shell)
        assert shell.recv(4096).startswith(b"HTTP/1.1 499 ")  # a half-closed client learns of the cancellation
        shell.close()
        client.close()
        resetting_client.close()
