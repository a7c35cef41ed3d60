"""The `v3electionpb.Election` service. The candidate with the oldest key is the leader."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.api import concurrency, etcdserverpb, mvccpb, v3electionpb
from dualmode.errors import Code, fixed_error
from dualmode.member.concurrency.local_client import LocalClient
from dualmode.member.concurrency.queue import QueueEntry
from dualmode.member.concurrency.waiters import Waiters
from dualmode.member.replica.leader_streams import LeaderStreams
from dualmode.rpc.calls import Kind, Method, ServerStream, UnaryCall
from dualmode.rpc.decode import decode

_SERVICE: Final = "v3electionpb.Election"
_DELETE: Final = 1
_NO_LEADER: Final = fixed_error(Code.UNKNOWN, "election: no leader")
_NOT_LEADER: Final = fixed_error(Code.UNKNOWN, "election: not leader")
_MISSING_LEADER_KEY: Final = fixed_error(Code.UNKNOWN, '"leader" field must be provided')


class ElectionService:
    """The Election service of one member. `client_of` returns a client with a call's identity."""

    def __init__(
        self,
        client_of: Callable[[UnaryCall | ServerStream], LocalClient],
        waiters: Waiters,
        leader_streams: LeaderStreams,
    ) -> None:
        self._client_of = client_of
        self._waiters = waiters
        self._leader_streams = leader_streams

    def methods(self) -> list[Method]:
        """Return the service's entries for the method table."""
        pb = v3electionpb
        return [
            Method(_SERVICE, "Campaign", Kind.UNARY, pb.CampaignRequest, pb.CampaignResponse, self.campaign),
            Method(_SERVICE, "Proclaim", Kind.UNARY, pb.ProclaimRequest, pb.ProclaimResponse, self.proclaim),
            Method(_SERVICE, "Leader", Kind.UNARY, pb.LeaderRequest, pb.LeaderResponse, self.leader),
            Method(_SERVICE, "Observe", Kind.SERVER_STREAM, pb.LeaderRequest, pb.LeaderResponse, self.observe),
            Method(_SERVICE, "Resign", Kind.UNARY, pb.ResignRequest, pb.ResignResponse, self.resign),
        ]

    # --- Candidates --------------------------------------------------------------------------------------------

    def campaign(self, call: UnaryCall, message: bytes) -> None:
        """Respond once the caller is the leader. A caller that disconnects earlier withdraws its candidacy."""
        call.spawn(self._campaign, call, decode(v3electionpb.CampaignRequest, message))

    async def _campaign(self, call: UnaryCall, request: v3electionpb.CampaignRequest) -> None:
        client = self._client_of(call)
        lease_id = await client.session(request.lease)
        with QueueEntry(client, self._waiters, request.name, lease_id) as place:
            while True:
                entered = await place.enter(concurrency.enter(place.key, request.value, lease_id), request.value)
                await place.wait_for_turn(call)
                if await place.confirm() is not None:
                    break
                if place.is_creator:
                    raise _NOT_LEADER
        leader = v3electionpb.LeaderKey(name=request.name, key=place.key, rev=place.create_revision, lease=lease_id)
        call.reply(v3electionpb.CampaignResponse(header=entered.header, leader=leader).SerializeToString())

    def proclaim(self, call: UnaryCall, message: bytes) -> None:
        """Change the leader's value without a new election."""
        request = decode(v3electionpb.ProclaimRequest, message)
        _check_leader(request)
        call.spawn(self._proclaim, call, request)

    async def _proclaim(self, call: UnaryCall, request: v3electionpb.ProclaimRequest) -> None:
        client, leader = self._client_of(call), request.leader
        lease_id = await client.session(leader.lease)
        response = await client.txn(concurrency.replace(leader.key, leader.rev, request.value, lease_id))
        if not response.succeeded:
            raise _NOT_LEADER
        call.reply(v3electionpb.ProclaimResponse(header=response.header).SerializeToString())

    def resign(self, call: UnaryCall, message: bytes) -> None:
        """Give up the leadership. This also succeeds if the caller is no longer the leader."""
        request = decode(v3electionpb.ResignRequest, message)
        _check_leader(request)
        call.spawn(self._resign, call, request)

    async def _resign(self, call: UnaryCall, request: v3electionpb.ResignRequest) -> None:
        client, leader = self._client_of(call), request.leader
        await client.session(leader.lease)  # like etcd, grant a lease if the request has none
        response = await client.txn(concurrency.leave(leader.key, leader.rev))
        call.reply(v3electionpb.ResignResponse(header=response.header).SerializeToString())

    # --- Observers -----------------------------------------------------------------------------------------------

    def leader(self, call: UnaryCall, message: bytes) -> None:
        """Respond with the current leader, or fail if there is none."""
        call.spawn(self._leader, call, decode(v3electionpb.LeaderRequest, message))

    async def _leader(self, call: UnaryCall, request: v3electionpb.LeaderRequest) -> None:
        response = await self._client_of(call).range(concurrency.oldest(concurrency.prefix_of(request.name)))
        if not response.kvs:
            raise _NO_LEADER
        call.reply(_leader_response(response.header, response.kvs[0]))

    async def observe(self, stream: ServerStream) -> None:
        """Stream the current leader and every later leader or value. Nothing is sent while there is no leader."""
        request = decode(v3electionpb.LeaderRequest, await stream.receive() or b"")
        client, prefix = self._client_of(stream), concurrency.prefix_of(request.name)
        with self._leader_streams.holding(stream):
            while True:
                header, kv = await self._find_leader(client, prefix)
                await stream.send(_leader_response(header, kv))
                await self._follow(stream, client, kv.key, header.revision + 1)

    async def _find_leader(
        self, client: LocalClient, prefix: bytes
    ) -> tuple[etcdserverpb.ResponseHeader, mvccpb.KeyValue]:
        """Return the header and key of the current leader, waiting for the first candidate if there is none."""
        result = await client.range(concurrency.oldest(prefix))
        if result.kvs:
            return result.header, result.kvs[0]
        with client.watch(concurrency.watch_line(prefix, result.header.revision + 1)) as watch:
            while True:
                response = await watch.next()
                for event in response.events:
                    if event.type != _DELETE:
                        response.header.revision = event.kv.mod_revision
                        return response.header, event.kv

    async def _follow(self, stream: ServerStream, client: LocalClient, key: bytes, start_revision: int) -> None:
        """Send a leader's new values until its key is deleted."""
        with client.watch(concurrency.watch(key, start_revision)) as watch:
            while True:
                response = await watch.next()
                for event in response.events:
                    if event.type == _DELETE:
                        return
                    await stream.send(_leader_response(response.header, event.kv))


def _leader_response(header: etcdserverpb.ResponseHeader, kv: mvccpb.KeyValue) -> bytes:
    return bytes(v3electionpb.LeaderResponse(header=header, kv=kv).SerializeToString())


def _check_leader(request: v3electionpb.ProclaimRequest | v3electionpb.ResignRequest) -> None:
    if not request.HasField("leader"):
        raise _MISSING_LEADER_KEY
