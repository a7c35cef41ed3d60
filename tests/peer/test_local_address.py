"""The choice of the source address for peer connections."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio

from dualmode.errors import PeerError
from dualmode.peer.client import PeerClient
from dualmode.peer.dial import Dialer, local_address
from dualmode.raft import Message, MessageType
from dualmode.urls import parse_url
from tests.peer.fakes import running_peer


@pytest.mark.parametrize(
    ("advertised", "expected"),
    [
        (["http://10.0.0.4:2380"], "10.0.0.4"),
        (["http://m1.example:2380", "http://127.0.0.1:2380", "https://[fd00::4]:2380", "http://10.0.0.4:1"], "fd00::4"),
        (["http://m1.example:2380", "http://0.0.0.0:2380", "http://[::1]:2380"], None),
    ],
)
def test_the_first_routable_advertised_address_is_chosen(advertised: list[str], expected: str | None) -> None:
    assert local_address(map(parse_url, advertised)) == expected


async def test_raft_streams_raft_posts_and_peer_calls_use_the_configured_source_address(tmp_path: Path) -> None:
    """127.0.0.2 is also a loopback address."""
    callers: dict[bytes, str] = {}

    async def respond(stream: trio.SocketStream) -> None:
        head = await stream.receive_some()
        callers[head.split(b" ")[1]] = stream.socket.getpeername()[0]
        await stream.send_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")

    async with (
        trio.open_nursery() as nursery,
        running_peer(0xA, tmp_path, dialer=Dialer(local_address="127.0.0.2")) as node,
    ):
        [listener] = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        node.transport.add_peer(0xB, (url,))
        node.transport.send([Message(MessageType.HEARTBEAT, to=0xB, sender=0xA, term=1)])
        with pytest.raises(PeerError):
            await PeerClient(None, dialer=Dialer(local_address="127.0.0.2")).version(url)
        expected = {b"/raft/stream/message/a", b"/raft/stream/msgapp/a", b"/raft", b"/version"}
        with trio.fail_after(15):
            while not expected <= set(callers):  # noqa: ASYNC110  # the code under test sets no event
                await trio.sleep(0.005)
        assert set(callers.values()) == {"127.0.0.2"}
        nursery.cancel_scope.cancel()
