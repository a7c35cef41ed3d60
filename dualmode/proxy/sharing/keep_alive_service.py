"""The proxy's LeaseKeepAlive handler, which multiplexes client streams onto one upstream stream per identity.

A lease with a renewal in flight is not renewed again; the one response goes to all clients that wait for it. If the
member is lost, unanswered renewals are resent, which is harmless.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

import trio
from google.protobuf.message import DecodeError

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.client.connection import UpstreamConnection
from dualmode.errors import Code, RpcError
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.internal_calls import ready_connection
from dualmode.proxy.sharing.identities import Identity, identity_in, metadata_of
from dualmode.proxy.sharing.resumable_call import ResumableCall
from dualmode.proxy.sharing.token_users import TokenUsers
from dualmode.rpc.calls import Kind, Method, ServerStream
from dualmode.rpc.decode import decode
from dualmode.runtime.waking import Signal

_PATH: Final = b"/etcdserverpb.Lease/LeaseKeepAlive"


class Client(Protocol):
    """The part of `rpc.calls.ServerStream` that is needed here."""

    def send_now(self, message: bytes) -> None: ...

    def end(self, error: RpcError | None = None) -> None: ...


class _Renewal:
    """One keep-alive request of a client, and its response once that has arrived."""

    __slots__ = ("client", "response")

    def __init__(self, client: Client) -> None:
        self.client = client
        self.response: bytes | None = None


class KeepAlives:
    """The renewals in flight on one upstream stream. `send` writes a serialized LeaseKeepAliveRequest to it."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        #: The requests that wait for the next response, by lease ID.
        self._waiting: dict[int, list[_Renewal]] = {}
        #: Each client's requests, oldest first. Responses are sent in this order, as a member sends them.
        self._renewals: dict[Client, deque[_Renewal]] = {}
        #: After a refusal: the leases that are renewed one at a time to find the refused one. The first is in flight.
        self._suspects: deque[int] = deque()

    def renew(self, client: Client, lease_id: int) -> None:
        """Renew a lease for `client`."""
        renewal = _Renewal(client)
        self._renewals.setdefault(client, deque()).append(renewal)
        waiting = self._waiting.get(lease_id)
        if waiting is None:
            self._waiting[lease_id] = [renewal]
            if not self._suspects:
                self._send_for(lease_id)
        else:
            waiting.append(renewal)

    def awaits(self, client: Client) -> bool:
        """Return whether `client` is still owed a response."""
        return client in self._renewals

    def on_response(self, message: bytes) -> None:
        """Deliver a serialized LeaseKeepAliveResponse. Raises DecodeError if it is malformed."""
        lease_id = etcdserverpb.LeaseKeepAliveResponse.FromString(message).ID
        answered = self._waiting.pop(lease_id, [])
        for renewal in answered:
            renewal.response = message
        for client in dict.fromkeys(renewal.client for renewal in answered):
            self._notify(client)
        if self._suspects and self._suspects[0] == lease_id:
            self._suspects.popleft()
            self.resend()

    @property
    def is_waiting(self) -> bool:
        """Whether any renewal is unanswered."""
        return bool(self._waiting)

    def on_refusal(self) -> list[Client]:
        """Handle a refusal that ended the upstream stream, and return the clients that asked for the refused lease.

        The error does not name the lease. If several were in flight, no client is returned yet, and they are renewed
        one at a time on the next stream.
        """
        if not self._suspects:
            self._suspects.extend(self._waiting)
            if len(self._suspects) > 1:
                return []
        refused = list(dict.fromkeys(renewal.client for renewal in self._waiting.pop(self._suspects.popleft())))
        for client in refused:
            self.leave(client)
        # The other renewals can be sent together again; another refusal starts another search.
        self._suspects.clear()
        self._waiting = {lease_id: waiting for lease_id, waiting in self._waiting.items() if waiting}
        return refused

    def resend(self) -> None:
        """Send the unanswered renewals, or only the next suspect while searching for a refused lease."""
        for lease_id in [self._suspects[0]] if self._suspects else self._waiting:
            self._send_for(lease_id)

    def leave(self, client: Client) -> None:
        """Remove the requests of `client`. Other clients that wait for the same leases still get their responses."""
        self._renewals.pop(client, None)
        for waiting in self._waiting.values():
            waiting[:] = [renewal for renewal in waiting if renewal.client is not client]

    def _notify(self, client: Client) -> None:
        queue = self._renewals[client]
        while queue and (response := queue[0].response) is not None:
            queue.popleft()
            client.send_now(response)
        if not queue:
            del self._renewals[client]

    def _send_for(self, lease_id: int) -> None:
        self._send(etcdserverpb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())


class KeepAliveService:
    """The proxy's implementation of `etcdserverpb.Lease/LeaseKeepAlive`. `run` must be running."""

    def __init__(self, upstreams: Upstreams, users: TokenUsers) -> None:
        self._upstreams = upstreams
        self._users = users
        self._shared: dict[Identity, _SharedStream] = {}
        self._nursery: trio.Nursery | None = None

    def methods(self) -> list[Method]:
        """Return the methods for the method table."""
        pb = etcdserverpb
        request, response = pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse
        return [Method("etcdserverpb.Lease", "LeaseKeepAlive", Kind.BIDI, request, response, self.keep_alive)]

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the upstream streams until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    async def keep_alive(self, stream: ServerStream) -> None:
        """Serve one client until it leaves, or has half-closed and received all its responses.

        Raises UNAVAILABLE if no endpoint is reachable.
        """
        shared = await self._for(identity_in(stream.metadata))
        shared.clients[stream] = None
        stream.on_disconnect(shared.answered.set)
        try:
            while (message := await stream.receive()) is not None:
                shared.keep_alives.renew(stream, decode(etcdserverpb.LeaseKeepAliveRequest, message).ID)
                await shared.call.wait_for_capacity()
                if stream.unsent_bytes > limits.WATCH_STREAM_UNSENT_BYTES:
                    await stream.wait_for_capacity()
            while stream.is_open and shared.keep_alives.awaits(stream):
                await shared.answered.wait()
        finally:
            shared.leave(stream)

    async def _for(self, identity: Identity) -> _SharedStream:
        shared = self._shared.get(identity)
        if shared is None:
            connection = await ready_connection(self._upstreams)
            shared = self._shared.get(identity)  # another task may have opened it meanwhile
        if shared is None:
            assert self._nursery is not None, "run() has started"
            shared = self._shared[identity] = _SharedStream(self, identity, connection)
            self._nursery.start_soon(shared.call.run)
        return shared

    def open_stream(self, identity: Identity, connection: UpstreamConnection, owner: _SharedStream) -> ResumableCall:
        """Open an upstream keep-alive stream for `identity`."""
        return ResumableCall(
            self._upstreams, _PATH, metadata_of(identity), connection, owner, renew=self._users.renewal_of(identity)
        )

    def forget(self, identity: Identity) -> None:
        """Remove the stream of `identity`, which has ended."""
        self._shared.pop(identity, None)


class _SharedStream:
    """The upstream keep-alive stream of one identity, and its clients. It is a `resumable_call.Owner`."""

    def __init__(self, service: KeepAliveService, identity: Identity, connection: UpstreamConnection) -> None:
        self._service = service
        self._identity = identity
        self.clients: dict[ServerStream, None] = {}
        self.answered = Signal()
        self.call = service.open_stream(identity, connection, self)
        self.keep_alives = KeepAlives(self.call.send)

    def leave(self, client: ServerStream) -> None:
        """Remove a client, and end the stream if it was the last."""
        self.keep_alives.leave(client)
        self.clients.pop(client, None)
        if not self.clients:
            self.call.end(RpcError(Code.CANCELLED, "the last keep-alive client has left"))

    def on_message(self, message: bytes) -> None:
        try:
            self.keep_alives.on_response(message)
        except DecodeError as cause:
            raise RpcError(Code.INTERNAL, f"the endpoint sent a malformed keep-alive response: {cause}") from None
        self.answered.set()

    def survives(self, error: RpcError) -> bool:
        """End only the clients of a lease that the user may not renew; the stream is reopened for the others."""
        if error.code is not Code.PERMISSION_DENIED or not self.keep_alives.is_waiting:
            return False
        for client in self.keep_alives.on_refusal():
            client.end(error)
        return True

    def on_loss(self, error: RpcError) -> None:
        """Do nothing; clients keep waiting, and their renewals are resent after the reconnection."""

    def on_reconnect(self) -> None:
        self.keep_alives.resend()

    def on_end(self, error: RpcError) -> None:
        self._service.forget(self._identity)
        clients, self.clients = self.clients, {}
        for client in clients:
            client.end(error)
