"""Forwarded lease requests against a dualmode leader and against a server that behaves like etcd's."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import h11
import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import leasepb
from dualmode.errors import PeerError, RpcError
from dualmode.peer.client import CONCURRENT_RENEWALS, PeerClient
from dualmode.peer.renewal_batches import MAX_LEASES, NOT_FOUND, RETRY
from tests.harness.grpc_client import connect
from tests.harness.servers import start_etcd
from tests.peer.fakes import running_peer
from tests.peer.lanes import lane_to, renew


class EtcdLeader:
    """An HTTP/1.1 server with etcd's lease routes. Lease 5 exists, and lease 6 is refused."""

    def __init__(self, requests_per_connection: int) -> None:
        self.url = ""
        self.connections = 0
        self.paths: list[bytes] = []
        self._requests_per_connection = requests_per_connection

    async def serve(self, stream: trio.SocketStream) -> None:
        self.connections += 1
        http = h11.Connection(h11.SERVER)
        with contextlib.suppress(trio.BrokenResourceError):
            for _ in range(self._requests_per_connection):
                body = b""
                while not isinstance(event := http.next_event(), h11.EndOfMessage):
                    if event is h11.NEED_DATA:
                        http.receive_data(await stream.receive_some())
                    elif isinstance(event, h11.Request):
                        self.paths.append(event.target)
                    elif isinstance(event, h11.Data):
                        body += event.data
                    else:
                        return
                status, content = self._respond(self.paths[-1], body)
                # Like Go, send a body of more than 2 kB in chunks.
                headers = [("content-length", str(len(content)))] if len(content) <= 2048 else []
                parts = [h11.Data(data=content[start : start + 2048]) for start in range(0, len(content), 2048)]
                for part in (h11.Response(status_code=status, headers=headers), *parts, h11.EndOfMessage()):
                    await stream.send_all(http.send(part) or b"")
                http.start_next_cycle()
            await stream.send_eof()
            async for _ in stream:
                pass

    def _respond(self, path: bytes, body: bytes) -> tuple[int, bytes]:
        if path == b"/leases/internal":
            found = pb.LeaseTimeToLiveResponse(ID=5, TTL=9, keys=[b"%04d" % number for number in range(1000)])
            return 200, leasepb.LeaseInternalResponse(LeaseTimeToLiveResponse=found).SerializeToString()
        if path != b"/leases":
            return 404, b"404 page not found\n"
        lease_id = pb.LeaseKeepAliveRequest.FromString(body).ID
        if lease_id == 5:
            return 200, pb.LeaseKeepAliveResponse(ID=5, TTL=60).SerializeToString()
        return (400, b"not a primary lessor\n") if lease_id == 6 else (404, b"lease not found\n")


class BatchLeader(EtcdLeader):
    """A leader that accepts batches, and gives each lease its ID as the TTL."""

    def _respond(self, path: bytes, body: bytes) -> tuple[int, bytes]:
        return 200, body


@contextlib.asynccontextmanager
async def etcd_leader(
    requests_per_connection: int = 10_000, kind: type[EtcdLeader] = EtcdLeader
) -> AsyncIterator[tuple[EtcdLeader, PeerClient]]:
    leader, client = kind(requests_per_connection), PeerClient(None)
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    leader.url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, leader.serve, [listener])
        yield leader, client
        await client.close()
        nursery.cancel_scope.cancel()


async def test_a_dualmode_leader_renews_a_whole_batch(tmp_path: Path) -> None:
    """The fake leader renews lease 5 for 60 s, asks for a retry of lease 6 and knows no other lease."""
    async with running_peer(0xA, tmp_path) as node:
        client = PeerClient(None)
        assert await renew(client, node.url, [5, 6, -1, 2**63 - 1]) == [60, RETRY, NOT_FOUND, NOT_FOUND]
        assert await renew(client, node.url, [5] * MAX_LEASES) == [60] * MAX_LEASES
        node.service.refusal = errors.NOT_LEADER
        with pytest.raises(PeerError, match="not a primary lessor"):
            await renew(client, node.url, [5])
        node.service.refusal = errors.LEASE_NOT_FOUND
        with pytest.raises(RpcError) as caught:
            await client.time_to_live(node.url, 7, False)
        assert caught.value == errors.LEASE_NOT_FOUND
        await client.close()


@pytest.mark.slow
async def test_an_etcd_leader_gets_single_requests_on_a_limited_number_of_connections() -> None:
    """etcd has no batch renewal endpoint, so each lease is renewed by its own request.

    The fake leader renews lease 5 (1,000 keys) for 60 s, refuses lease 6 and knows no other lease.
    """
    async with etcd_leader() as (leader, client):
        assert await renew(client, leader.url, [5, 6, 7]) == [60, RETRY, NOT_FOUND]
        assert len((await client.time_to_live(leader.url, 5, True)).keys) == 1000

        async def renew_many() -> None:
            assert await renew(client, leader.url, [7, 5] * 40) == [NOT_FOUND, 60] * 40

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(renew_many)
        assert leader.connections <= CONCURRENT_RENEWALS
        # The batch endpoint, which etcd lacks, is tried only once.
        assert leader.paths.count(b"/dualmode/leases") == 1


async def test_later_batches_do_not_wake_the_task_of_their_lane() -> None:
    steps = []

    class Steps(trio.abc.Instrument):
        def before_task_step(self, task) -> None:
            steps.append(task.name)

    async with etcd_leader(kind=BatchLeader) as (leader, client), lane_to(client, leader.url) as send:
        assert await send([1]) == [1]
        trio.lowlevel.add_instrument(Steps())
        assert [await send([2, 3]), await send([4])] == [[2, 3], [4]]
        assert steps
        assert "lane" not in steps


@pytest.mark.parametrize("is_noticed_while_idle", [False, True])
async def test_a_lane_replaces_a_connection_that_the_leader_closes(is_noticed_while_idle: bool) -> None:
    async with etcd_leader(2, BatchLeader) as (leader, client), lane_to(client, leader.url) as send:
        for lease_id in range(1, 7):
            assert await send([lease_id]) == [lease_id]
            if is_noticed_while_idle:
                await trio.testing.wait_all_tasks_blocked()
        assert leader.connections == 3


async def test_a_lane_reconnects_when_the_certificates_change(monkeypatch) -> None:
    async with etcd_leader(kind=BatchLeader) as (leader, client), lane_to(client, leader.url) as send:
        await send([1])
        monkeypatch.setattr(client._lease_connections, "_key_of", lambda url: (url, "a new TLS context"))
        assert (await send([2]), leader.connections) == ([2], 2)


async def test_a_lanes_timeout_applies_to_each_batch_and_a_late_response_is_discarded(mock_clock) -> None:
    async with etcd_leader(kind=BatchLeader) as (leader, client), lane_to(client, leader.url, 5) as send:
        await send([1])
        mock_clock.jump(60)
        await trio.testing.wait_all_tasks_blocked()
        assert (await send([2]), leader.connections) == ([2], 1)
        late = send([3])
        mock_clock.jump(5)
        assert [await late, await send([4])] == ["timeout", [4]]


async def test_a_connection_that_the_leader_has_closed_is_replaced() -> None:
    """The first call takes two requests, because it tries the batch endpoint first. Three calls make four requests."""
    async with etcd_leader(requests_per_connection=2) as (leader, client):
        for _ in range(3):
            assert await renew(client, leader.url, [5]) == [60]
        assert leader.connections == 2


async def test_the_responses_to_a_cancelled_call_are_not_given_to_the_next_one() -> None:
    """Calls reuse a connection. The last one must get lease 5's new TTL of 60 s, not the abandoned response."""
    async with etcd_leader() as (leader, client):
        assert await renew(client, leader.url, [5]) == [60]
        with trio.CancelScope() as scope:
            scope.cancel()
            # The request is written before the call's first checkpoint, so the leader still responds to it.
            await client.time_to_live(leader.url, 5, True)
        assert await renew(client, leader.url, [5]) == [60]


@pytest.mark.slow
async def test_a_real_etcd_leader_renews_a_full_batch(tmp_path: Path) -> None:
    """etcd stalls for 5 s before each pipelined request, which no fake would show."""
    with start_etcd(tmp_path) as etcd, connect(etcd) as grpc:
        grpc.LeaseGrant(ID=5, TTL=600)
        url, client = grpc.MemberList().members[0].peerURLs[0], PeerClient(None)
        with trio.fail_after(30):
            assert await renew(client, url, [5, 6] * (MAX_LEASES // 2)) == [600, NOT_FOUND] * (MAX_LEASES // 2)
            assert (await client.time_to_live(url, 5, False)).grantedTTL == 600
        await client.close()


async def test_chunks_share_a_connection_until_another_request_ends_their_series() -> None:
    async with etcd_leader(kind=BatchLeader) as (leader, client):
        for number in range(3):
            assert await client.post_chunk(leader.url, "/chunk", bytes([number]) * 9) == (200, bytes([number]) * 9)
        assert leader.connections == 1
        assert await client.post(leader.url, "/step", b"end") == (200, b"end")
        await client.post_chunk(leader.url, "/chunk", b"next")
        assert leader.connections == 3


async def test_a_chunk_times_out_at_a_silent_peer() -> None:
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    async with listener:
        with pytest.raises(PeerError, match=r"/chunk: no response within 0\.05 s"):
            await PeerClient(None, 0.05).post_chunk(url, "/chunk", b"x")
