"""The `v3lockpb.Lock` service. A lock belongs to the oldest key under its name until that key is deleted."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.api import concurrency, etcdserverpb, v3lockpb
from dualmode.errors import Code, fixed_error
from dualmode.member.concurrency.local_client import LocalClient
from dualmode.member.concurrency.queue import QueueEntry, enqueue
from dualmode.member.concurrency.waiters import Waiters
from dualmode.rpc.calls import Kind, Method, UnaryCall
from dualmode.rpc.decode import decode

_SERVICE: Final = "v3lockpb.Lock"
_SESSION_EXPIRED: Final = fixed_error(Code.UNKNOWN, "mutex: session is expired")


class LockService:
    """The Lock service of one member. `client_of` returns a client with a call's identity."""

    def __init__(self, client_of: Callable[[UnaryCall], LocalClient], waiters: Waiters) -> None:
        self._client_of = client_of
        self._waiters = waiters

    def methods(self) -> list[Method]:
        """Return the service's entries for the method table."""
        pb = v3lockpb
        return [
            Method(_SERVICE, "Lock", Kind.UNARY, pb.LockRequest, pb.LockResponse, self.lock),
            Method(_SERVICE, "Unlock", Kind.UNARY, pb.UnlockRequest, pb.UnlockResponse, self.unlock),
        ]

    def lock(self, call: UnaryCall, message: bytes) -> None:
        """Respond once the caller holds the lock. A caller that disconnects earlier leaves the queue."""
        call.spawn(self._lock, call, decode(v3lockpb.LockRequest, message))

    async def _lock(self, call: UnaryCall, request: v3lockpb.LockRequest) -> None:
        client = self._client_of(call)
        lease_id = await client.session(request.lease)
        key = concurrency.key_of(request.name, lease_id)
        entering = concurrency.enter_and_look(request.name, key, lease_id)
        place = await enqueue(client, self._waiters, request.name, key, entering)
        try:
            header = await self._wait(call, client, place)
        except BaseException:
            place.abandon()
            raise
        call.reply(v3lockpb.LockResponse(header=header, key=key).SerializeToString())

    async def _wait(self, call: UnaryCall, client: LocalClient, place: QueueEntry) -> etcdserverpb.ResponseHeader:
        await trio.lowlevel.checkpoint_if_cancelled()
        first = place.response.responses[1].response_range.kvs
        if first and first[0].create_revision == place.create_revision:
            return place.response.header
        await place.wait_for_turn(call)
        # The key's lease may have expired during the wait.
        own = await client.range(etcdserverpb.RangeRequest(key=place.key))
        if not own.kvs:
            raise _SESSION_EXPIRED
        return own.header

    def unlock(self, call: UnaryCall, message: bytes) -> None:
        """Release a lock by deleting its key, regardless of which client created it."""
        call.spawn(self._unlock, call, decode(v3lockpb.UnlockRequest, message))

    async def _unlock(self, call: UnaryCall, request: v3lockpb.UnlockRequest) -> None:
        response = await self._client_of(call).delete(request.key)
        call.reply(v3lockpb.UnlockResponse(header=response.header).SerializeToString())
