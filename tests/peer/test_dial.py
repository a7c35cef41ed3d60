"""Connecting to peers: Unix sockets, and timeouts that follow the election timeout."""

from __future__ import annotations

import socket

import pytest
import trio

from dualmode.errors import RpcError, UnreachableError
from dualmode.peer.client import PeerClient
from dualmode.peer.dial import Dialer
from dualmode.peer.member_state import STATE_PATH
from dualmode.raft import Message, MessageType
from dualmode.urls import parse_url
from tests.peer.fakes import running_peer


@pytest.mark.parametrize("address", ["localhost:1", "sockets/Peer.sock"])
async def test_raft_streams_raft_posts_and_peer_calls_reach_a_unix_socket(address, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sockets").mkdir()
    url, paths = f"unix://{address}", set()
    expected = {b"/raft/stream/message/a", b"/raft/stream/msgapp/a", b"/raft", STATE_PATH.encode(), b"/leases/internal"}
    all_received = trio.Event()

    async def respond(stream):
        async with stream:
            paths.add((await stream.receive_some()).split(b" ")[1])
            if len(paths) == len(expected):
                all_received.set()
            await stream.send_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")

    with trio.socket.socket(socket.AF_UNIX) as listener, trio.fail_after(30):
        await listener.bind(address)
        listener.listen()
        async with trio.open_nursery() as nursery, running_peer(0xA, tmp_path) as member:
            await nursery.start(trio.serve_listeners, respond, [trio.SocketListener(listener)])
            member.transport.add_peer(0xB, (url,))
            member.transport.send([Message(MessageType.HEARTBEAT, to=0xB, sender=0xA, term=1)])
            client = PeerClient(None)
            assert await client.state(url) is None
            with pytest.raises(RpcError, match="lease not found"):
                await client.time_to_live(url, 1, True)
            await all_received.wait()
            await client.close()
            nursery.cancel_scope.cancel()
    assert paths == expected


class HangingResolver:
    async def getaddrinfo(self, *arguments):
        await trio.sleep_forever()


@pytest.mark.parametrize(("election_seconds", "timeout_seconds"), [(1, 2), (10, 11)])
async def test_the_dial_timeout_is_the_election_timeout_plus_one_second(
    election_seconds, timeout_seconds, autojump_clock
):
    trio.socket.set_custom_hostname_resolver(HangingResolver())
    with pytest.raises(UnreachableError, match=f"within {timeout_seconds} s.*--election-timeout"):
        await Dialer(election_seconds).connect(parse_url("http://peer.invalid:2380"))
    assert trio.current_time() == timeout_seconds
