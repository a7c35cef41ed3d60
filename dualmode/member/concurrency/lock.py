"""The `v3lockpb.Lock` service. A lock belongs to the oldest key under its name until that key is deleted."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.api import concurrency, etcdserverpb, v3lockpb
from dualmode.errors import Code, fixed_error
from dualmode.member.concurrency.local_client import LocalClient
from dualmode.member.concurrency.queue import QueueEntry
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
        with QueueEntry(client, self._waiters, request.name, lease_id) as place:
            header = await self._acquire(call, place, concurrency.enter_and_look(request.name, place.key, lease_id))
        call.reply(v3lockpb.LockResponse(header=header, key=place.key).SerializeToString())

    async def _acquire(
        self, call: UnaryCall, place: QueueEntry, entering: etcdserverpb.TxnRequest
    ) -> etcdserverpb.ResponseHeader:
        while True:
            response = await place.enter(entering)
            first = response.responses[1].response_range.kvs
            if first and first[0].create_revision == place.create_revision:
                return response.header
            await place.wait_for_turn(call)
            if (header := await place.confirm()) is not None:
                return header
            if place.is_creator:
                raise _SESSION_EXPIRED

    def unlock(self, call: UnaryCall, message: bytes) -> None:
        """Release a lock by deleting its key, regardless of which client created it."""
        call.spawn(self._unlock, call, decode(v3lockpb.UnlockRequest, message))

    async def _unlock(self, call: UnaryCall, request: v3lockpb.UnlockRequest) -> None:
        response = await self._client_of(call).delete(request.key)
        call.reply(v3lockpb.UnlockResponse(header=response.header).SerializeToString())
