"""Two members give up both directions of their streams together when one direction loses every packet."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

from dualmode.raft import Message, MessageType
from tests.harness.waiting import until
from tests.peer.fakes import A, B, add_as_peers, open_streams, running_peer, wait_until_connected

READ_SECONDS = 1.0


class Firewall:
    """A relay to a port that can stop passing data on, without closing any connection."""

    def __init__(self, port):
        self.is_dropping = False
        self._port = port

    async def relay(self, accepted):
        async def copy(source, target):
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    if not self.is_dropping:
                        await target.send_all(data)
            await trio.sleep_forever()

        async with await trio.open_tcp_stream("127.0.0.1", self._port) as dialled, trio.open_nursery() as nursery:
            nursery.start_soon(copy, accepted, dialled)
            await copy(dialled, accepted)


@asynccontextmanager
async def connected_through_firewall(tmp_path):
    """Yield two connected transports, and the firewall in front of the second one's port."""

    async def send_heartbeats(*nodes):
        while True:
            for node in nodes:
                for peer in node.transport.peers.values():
                    peer.send_heartbeat(None)
            await trio.sleep(READ_SECONDS / 10)

    async with (
        running_peer(A, tmp_path, read_seconds=READ_SECONDS) as a,
        running_peer(B, tmp_path, read_seconds=READ_SECONDS) as b,
        trio.open_nursery() as nursery,
    ):
        firewall = Firewall(int(b.url.rpartition(":")[2]))
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, firewall.relay, listeners)
        nursery.start_soon(send_heartbeats, a, b)
        a.transport.add_peer(B, (f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}",))
        b.transport.add_peer(A, (a.url,))
        await wait_until_connected(a, b)
        yield a, b, firewall
        nursery.cancel_scope.cancel()


async def test_a_member_whose_port_drops_packets_posts_its_messages(tmp_path):
    async with connected_through_firewall(tmp_path) as (a, b, firewall):
        await trio.sleep(READ_SECONDS / 2)  # The streams are then older than the timeout when it expires.
        firewall.is_dropping = True
        await until(lambda: not open_streams(b, A))
        b.transport.send([Message(MessageType.HEARTBEAT, to=A, sender=B, term=1, entries=[])])
        await until(lambda: a.receiver.messages)
        await until(lambda: len(open_streams(a, B)) == 2)


@pytest.mark.parametrize(("ended_streams", "age_seconds"), [(1, 600), (2, 0)], ids=["one stream", "new streams"])
async def test_the_other_direction_outlasts_the_end_of(tmp_path, ended_streams, age_seconds):
    async with running_peer(A, tmp_path, read_seconds=600) as a, running_peer(B, tmp_path, read_seconds=600) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        peer = b.transport.peers[A]
        await until(lambda: peer._reading == 2)  # The sender attaches a stream before its reader has the response.
        before = dict(peer._attached)
        peer._attached_at = dict.fromkeys(before, trio.current_time() - age_seconds)
        for _ in range(ended_streams):
            a.transport.peers[B]._attached.popitem()[1].close()
        await wait_until_connected(a, b)
        assert peer._attached == before
