"""An in-process client of the member's KV, lease and watch services that acts with a caller's identity."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import TypeVar

from google.protobuf.message import Message

from dualmode.api import concurrency, etcdserverpb
from dualmode.errors import Code, LimitReached, RpcError
from dualmode.member.concurrency.local_watch import LocalWatch
from dualmode.member.watch.hub import WatchHub
from dualmode.rpc.calls import ServerStream, UnaryCall, UnaryHandler
from dualmode.rpc.local_calls import LocalCall

Response = TypeVar("Response", bound=Message)


@dataclass(frozen=True, slots=True)
class Services:
    """The handlers and the watch hub that a `LocalClient` calls."""

    range: UnaryHandler
    txn: UnaryHandler
    delete_range: UnaryHandler
    grant: UnaryHandler
    hub: WatchHub


class LocalClient:
    """A client for one caller. As in etcd, a failed call keeps its message but gets the code UNKNOWN."""

    def __init__(self, services: Services, caller: UnaryCall | ServerStream) -> None:
        self._services = services
        self._caller = caller

    def _start(self, handler: UnaryHandler, request: Message) -> LocalCall:
        call = LocalCall(self._caller.metadata, self._caller.peer)
        handler(call, request.SerializeToString())
        return call

    async def _call(self, handler: UnaryHandler, request: Message, response: type[Response]) -> Response:
        try:
            return response.FromString(await self._start(handler, request).result())
        except LimitReached:
            raise  # etcd has no such error, so there is no status code to imitate
        except RpcError as error:
            raise RpcError(Code.UNKNOWN, error.forget_raising().message) from None

    async def range(self, request: etcdserverpb.RangeRequest) -> etcdserverpb.RangeResponse:
        """Call Range and return the RangeResponse."""
        return await self._call(self._services.range, request, etcdserverpb.RangeResponse)

    async def txn(self, request: etcdserverpb.TxnRequest) -> etcdserverpb.TxnResponse:
        """Call Txn and return the TxnResponse."""
        return await self._call(self._services.txn, request, etcdserverpb.TxnResponse)

    async def delete(self, key: bytes) -> etcdserverpb.DeleteRangeResponse:
        """Delete one key and return the DeleteRangeResponse."""
        request = etcdserverpb.DeleteRangeRequest(key=key)
        return await self._call(self._services.delete_range, request, etcdserverpb.DeleteRangeResponse)

    async def session(self, lease_id: int) -> int:
        """Return `lease_id`, or grant a new lease if it is 0. The member does not keep that lease alive."""
        if lease_id:
            return lease_id
        request = etcdserverpb.LeaseGrantRequest(TTL=concurrency.SESSION_TTL_SECONDS)
        return int((await self._call(self._services.grant, request, etcdserverpb.LeaseGrantResponse)).ID)

    def start_txn(self, request: etcdserverpb.TxnRequest) -> None:
        """Start a transaction and ignore its outcome."""
        with contextlib.suppress(RpcError):
            self._start(self._services.txn, request)

    def watch(self, request: etcdserverpb.WatchCreateRequest) -> LocalWatch:
        """Create a watch. Permissions are not checked, so the keys must have been read with `range` first."""
        return LocalWatch(self._services.hub, request, self._caller)
