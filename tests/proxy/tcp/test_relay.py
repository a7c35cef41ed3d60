"""One relayed connection: ordering, half-closes, slow readers, resets and cancellation."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from trio.abc import HalfCloseableStream

from dualmode import limits
from dualmode.proxy.tcp.relay import Relay
from dualmode.runtime.metrics import Counter

TIMEOUT_SECONDS = 10.0


async def socket_pair() -> tuple[trio.SocketStream, trio.SocketStream]:
    """Return both ends of a loopback TCP connection."""
    with trio.socket.socket() as listener:
        await listener.bind(("127.0.0.1", 0))
        listener.listen(1)
        near = trio.socket.socket()
        await near.connect(listener.getsockname())
        far, _ = await listener.accept()
    return trio.SocketStream(near), trio.SocketStream(far)


@dataclass
class Relayed:
    """The outer ends of a running relay."""

    client: trio.SocketStream
    remote: trio.SocketStream
    scope: trio.CancelScope
    done: trio.Event
    sent: Counter
    received: Counter


@asynccontextmanager
async def relayed(buffer_bytes: int = 0) -> AsyncIterator[Relayed]:
    """Yield a running relay. Without `buffer_bytes`, the kernel may grow each socket's buffers to many megabytes."""
    client, near = await socket_pair()
    remote, far = await socket_pair()
    for stream in (client, near, remote, far) if buffer_bytes else ():
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
    sent, received, done = Counter(), Counter(), trio.Event()

    async def run(relay: Relay, scope: trio.CancelScope) -> None:
        with scope:
            await relay.run()
        done.set()

    with trio.fail_after(TIMEOUT_SECONDS):
        async with client, remote, trio.open_nursery() as nursery:
            scope = trio.CancelScope()
            nursery.start_soon(run, Relay(near, far, sent, received), scope)
            yield Relayed(client, remote, scope, done, sent, received)
            nursery.cancel_scope.cancel()


async def read_all(stream: HalfCloseableStream) -> bytes:
    return b"".join([chunk async for chunk in stream])  # type: ignore[attr-defined]


async def is_reset(stream: trio.SocketStream) -> bool:
    try:
        while await stream.receive_some():
            pass
    except trio.BrokenResourceError as error:
        return isinstance(error.__cause__, ConnectionResetError)
    return False


async def test_bytes_pass_and_are_counted() -> None:
    async with relayed() as ends:
        await ends.client.send_all(b"question")
        assert await ends.remote.receive_some() == b"question"
        await ends.remote.send_all(b"the answer")
        assert await ends.client.receive_some() == b"the answer"
        assert (ends.sent.value, ends.received.value) == (8, 10)


async def test_a_half_closed_client_still_receives_its_response() -> None:
    async with relayed() as ends:
        await ends.client.send_all(b"question")
        await ends.client.send_eof()
        assert await read_all(ends.remote) == b"question"
        assert not ends.done.is_set()
        await ends.remote.send_all(b"the answer")
        await ends.remote.send_eof()
        assert await read_all(ends.client) == b"the answer"
        await ends.done.wait()


async def test_a_half_closed_remote_still_receives_data() -> None:
    async with relayed() as ends:
        await ends.remote.send_all(b"greeting")
        await ends.remote.send_eof()
        assert await read_all(ends.client) == b"greeting"
        await ends.client.send_all(b"question")
        assert await ends.remote.receive_some() == b"question"
        await ends.client.send_eof()
        assert await read_all(ends.remote) == b""
        await ends.done.wait()


@pytest.mark.parametrize("from_client", [True, False])
async def test_a_reset_is_forwarded_as_a_reset(from_client: bool) -> None:
    async with relayed() as ends:
        closing, other = (ends.client, ends.remote) if from_client else (ends.remote, ends.client)
        await closing.send_all(b"half of it")
        assert await other.receive_some() == b"half of it"
        closing.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        await closing.aclose()
        assert await is_reset(other)
        await ends.done.wait()


async def test_an_aborted_relay_resets_both_ends() -> None:
    async with relayed() as ends:
        ends.scope.cancel()
        assert await is_reset(ends.client)
        assert await is_reset(ends.remote)
        await ends.done.wait()


@pytest.mark.slow
async def test_a_slow_reader_applies_backpressure_to_its_sender() -> None:
    """Data in flight is limited to the kernel's buffers, and all of it arrives once it is read."""
    async with relayed(buffer_bytes=128 * 1024) as ends:
        total, chunk = 20 * 1024 * 1024, bytes(64 * 1024)
        sent = 0

        async def send() -> None:
            nonlocal sent
            while sent < total:
                await ends.remote.send_all(chunk)
                sent += len(chunk)
            await ends.remote.send_eof()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            before = -1
            while sent != before:  # until the sender stalls
                before = sent
                await trio.sleep(0.1)
            assert 0 < sent < total / 2
            await ends.client.send_all(b"the other way is free")
            assert await ends.remote.receive_some() == b"the other way is free"
            read = 0
            async for data in ends.client:
                read += len(data)
            assert read == total


async def test_at_most_one_read_is_buffered() -> None:
    """While the destination is blocked, the relay reads only one of the source's five chunks.

    The streams are in memory, so they add no buffering of their own.
    """
    read_bytes = 0
    gate = trio.Event()
    written = bytearray()

    class Source(trio.abc.ReceiveStream):
        async def receive_some(self, max_bytes: int | None = None) -> bytes:
            nonlocal read_bytes
            await trio.lowlevel.checkpoint()
            assert max_bytes == limits.RECEIVE_BYTES
            if read_bytes == 5 * max_bytes:
                return b""
            read_bytes += max_bytes
            return bytes(max_bytes)

        async def aclose(self) -> None:
            await trio.lowlevel.checkpoint()

    class Sink(trio.abc.SendStream):
        async def send_all(self, data: bytes | bytearray | memoryview) -> None:
            await gate.wait()
            written.extend(data)

        async def wait_send_all_might_not_block(self) -> None:
            raise AssertionError("unexpected call")

        async def aclose(self) -> None:
            await trio.lowlevel.checkpoint()

    nowhere, silent = trio.testing.memory_stream_one_way_pair()
    client = trio.StapledStream(nowhere, Source())
    remote = trio.StapledStream(Sink(), silent)
    with trio.fail_after(TIMEOUT_SECONDS):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Relay(client, remote, Counter(), Counter()).run)  # type: ignore[arg-type]
            await trio.testing.wait_all_tasks_blocked()
            assert read_bytes == limits.RECEIVE_BYTES
            gate.set()
            await trio.testing.wait_all_tasks_blocked()
            assert len(written) == 5 * limits.RECEIVE_BYTES
            nursery.cancel_scope.cancel()


CHUNKS = st.lists(st.binary(min_size=1, max_size=300), max_size=8)


@pytest.mark.slow
@given(CHUNKS, CHUNKS, st.booleans())
def test_arbitrary_traffic_arrives_unchanged(
    client_chunks: list[bytes], remote_chunks: list[bytes], client_first: bool
) -> None:
    async def send_chunks(stream: HalfCloseableStream, chunks: list[bytes]) -> None:
        for chunk in chunks:
            await stream.send_all(chunk)
        await stream.send_eof()

    async def exchange() -> None:
        client, near = trio.testing.lockstep_stream_pair()
        remote, far = trio.testing.lockstep_stream_pair()
        arrived: dict[str, bytes] = {}

        async def receive_all(name: str, stream: HalfCloseableStream) -> None:
            arrived[name] = await read_all(stream)

        sent, received = Counter(), Counter()
        with trio.fail_after(TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(Relay(near, far, sent, received).run)
                nursery.start_soon(receive_all, "client", client)
                nursery.start_soon(receive_all, "remote", remote)
                for stream, chunks in ((client, client_chunks), (remote, remote_chunks))[:: 1 if client_first else -1]:
                    nursery.start_soon(send_chunks, stream, chunks)
        assert arrived == {"client": b"".join(remote_chunks), "remote": b"".join(client_chunks)}
        assert (sent.value, received.value) == (len(arrived["remote"]), len(arrived["client"]))

    trio.run(exchange)
