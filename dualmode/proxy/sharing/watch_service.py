"""Does: the proxy's own Watch call: clients' streams on one side, one upstream stream for each user on the other."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, Protocol

import trio

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.client.connection import UpstreamConnection
from dualmode.errors import RpcError
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.internal_calls import ready_connection
from dualmode.proxy.sharing.identities import (
    Identity,
    Renew,
    identity_from,
    identity_in,
    metadata_of,
    of_user,
    with_token,
)
from dualmode.proxy.sharing.shared_stream import SharedStream
from dualmode.proxy.sharing.token_users import TokenUsers
from dualmode.proxy.sharing.watches import ClientStream
from dualmode.rpc.calls import Kind, Method, ServerStream
from dualmode.rpc.decode import decode
from dualmode.runtime.waking import Signal

#: Between two questions how far the watches are, so that they can go on elsewhere though the past is compacted.
PROXY_PROGRESS_SECONDS: Final = 10.0
#: Between two questions of progress while somebody waits for an answer: members drop those that come too early.
PROXY_PROGRESS_RETRY_SECONDS: Final = 1.0


class WatchRewriting(Protocol):
    """What changes messages on their way. Both change them in place; an `RpcError` ends the stream."""

    def on_create(self, create_request: Any) -> None: ...

    def on_response(self, response: Any) -> None: ...


class SharedWatchService:
    """The handler of `etcdserverpb.Watch/Watch` in a proxy. `run` owns the upstream streams. `inside` rewrites what is
    asked for, and each answer of a member once, whoever it is for."""

    def __init__(
        self, upstreams: Upstreams, users: TokenUsers, inside: WatchRewriting | None = None, *, shares: bool = True
    ) -> None:
        """`shares`: equal watches of several clients are one at the member. Else each client has a stream there."""
        self._shares = shares
        self._upstreams = upstreams
        self._users = users
        self._inside = inside
        self._shared: dict[Identity, SharedStream] = {}
        #: Streams that nobody joins, mostly of one client each; and where each client is.
        self._private: set[SharedStream] = set()
        self._attachments: dict[ClientStream, _Attachment] = {}
        self._nursery: trio.Nursery | None = None

    def methods(self) -> list[Method]:
        """What the method table takes."""
        pb = etcdserverpb
        return [Method("etcdserverpb.Watch", "Watch", Kind.BIDI, pb.WatchRequest, pb.WatchResponse, self.watch)]

    def counts(self) -> tuple[int, int]:
        """(watches of clients, watches at the members), for the metrics."""
        shared = [one.watches for one in (*self._shared.values(), *self._private)]
        return sum(one.client_watches for one in shared), sum(one.upstream_watches for one in shared)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Works until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            noted_at = trio.current_time()
            while True:
                await trio.sleep(PROXY_PROGRESS_RETRY_SECONDS)
                is_due = trio.current_time() - noted_at > PROXY_PROGRESS_SECONDS
                noted_at = trio.current_time() if is_due else noted_at
                for shared in (*self._shared.values(), *self._private):
                    for client in shared.watches.retry_progress():
                        self._nursery.start_soon(self._isolate_if_authenticated, client)
                    if is_due:
                        shared.watches.note_progress()

    async def watch(self, stream: ServerStream) -> None:
        """Serves one client until it is gone. Raises UNAVAILABLE while there is no endpoint."""
        identity = identity_in(stream.metadata)
        shared = await self._for(identity)
        client = shared.watches.open(stream)
        attachment = self._attachments[client] = _Attachment(identity, self._users.renewal_of(identity), shared)
        changed = Signal()

        def on_drained() -> None:
            changed.set()
            attachment.shared.watches.drained(client)

        stream.on_drained(on_drained)
        stream.on_gone(changed.set)
        try:
            while (message := await stream.receive()) is not None:
                await self._handle(attachment, client, message)
                await attachment.shared.call.wait_for_room()
                # A client that asks and does not read the answers is not read from either.
                while stream.is_open and stream.unsent_bytes > limits.WATCH_STREAM_UNSENT_BYTES:
                    await changed.wait()
            while stream.is_open:
                await changed.wait()
        finally:
            del self._attachments[client]
            attachment.shared.leave(client)

    async def _isolate_if_authenticated(self, client: ClientStream) -> None:
        """For one whom others keep waiting. A token that has ended is good for the watches there are, not for new
        ones."""
        attachment = self._attachments.get(client)
        if attachment is None or attachment.shared.watches.has_one_client:
            return
        with suppress(RpcError):
            await attachment.renew_token()
            if await self._users.refusal(attachment.identity) is None:
                self._isolate(client)

    def _isolate(self, client: ClientStream) -> None:
        """Gives it a stream of its own: nobody joins the one where it is alone, and from others it goes to a new one on
        the same connection. Where there is no room for one it stays."""
        attachment = self._attachments.get(client)
        if attachment is None or client.is_gone:  # the task that serves it may not know yet that its stream has ended
            return
        shared = attachment.shared
        if shared.watches.has_one_client:
            self._make_private(shared)
        elif shared.call.connection.can_open_stream:
            private = attachment.shared = self._open_private(attachment.identity, shared.call.connection)
            private.watches.take_over(shared.watches, client)

    def _open_private(self, identity: Identity, connection: UpstreamConnection) -> SharedStream:
        """A stream that no other client joins."""
        assert self._nursery is not None, "run() has started"
        private = self._stream(connection, identity)
        self._private.add(private)
        self._nursery.start_soon(private.call.run)
        return private

    async def _handle(self, attachment: _Attachment, client: ClientStream, message: bytes) -> None:
        request = decode(etcdserverpb.WatchRequest, message)
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            if self._inside is not None:
                self._inside.on_create(request.create_request)
            refusal = await self._refusal(attachment, client)
            if refusal is None:
                attachment.shared.watches.create(client, request.create_request)
            else:
                attachment.shared.watches.refuse(client, request.create_request, refusal)
        elif kind == "cancel_request":
            attachment.shared.watches.cancel(client, request.cancel_request.watch_id)
        elif kind == "progress_request":
            attachment.shared.watches.request_progress(client)

    async def _refusal(self, attachment: _Attachment, client: ClientStream) -> RpcError | None:
        """Why nothing may be asked for with the token of another login of the same user; None when it may. With its own
        the member looks itself."""
        await attachment.renew_token()
        shared, shown = attachment.shared, attachment.shared.identity
        if shown == attachment.identity:
            return None
        refusal = await self._users.refusal(attachment.identity)
        if refusal is None:
            shared.use_on_resume(attachment.identity, attachment.renew)
            if await self._users.refusal(shown) is not None and shared.identity == shown:
                await self._move_to_current_login(attachment, client)
        return refusal

    async def _move_to_current_login(self, attachment: _Attachment, client: ClientStream) -> None:
        """Takes a client to where its own login is shown. The watches of the others outlive a login that has ended, at
        the member as well: made anew they might not get what is compacted by now."""
        if client.is_gone:
            return
        old = attachment.shared
        self._make_private(old)
        new = await self._for(attachment.identity)
        if attachment.shared is old and not client.is_gone:
            attachment.shared = new
            new.watches.take_over(old.watches, client)
        for stream in (old, new):
            if stream.watches.is_empty:
                stream.end()

    async def _for(self, identity: Identity) -> SharedStream:
        if not self._shares:
            return self._open_private(identity, await ready_connection(self._upstreams))
        user = self._users.user_of(identity)
        key = identity if user is None else of_user(identity, user)
        shared = self._shared.get(key)
        if shared is None or shared.call.is_over:
            connection = await ready_connection(self._upstreams)
            shared = self._shared.get(key)  # somebody may have been quicker
            if shared is None or shared.call.is_over:
                shared = self._open(key, identity, connection)
        return shared

    def shared_now(self, identity: Identity) -> SharedStream | None:
        """The stream of this identity, opened if that needs no waiting."""
        shared = self._shared.get(identity)
        if shared is not None and not shared.call.is_over:
            return shared
        connection = self._upstreams.ready
        if connection is None or not connection.can_open_stream:
            return None
        return self._open(identity, identity, connection)

    def _open(self, key: Identity, identity: Identity, connection: UpstreamConnection) -> SharedStream:
        assert self._nursery is not None, "run() has started"
        shared = self._stream(connection, identity)
        shared.watches.answers.on_future = self._isolate
        shared.key = key
        self._shared[key] = shared
        self._nursery.start_soon(shared.call.run)
        return shared

    def _stream(self, connection: UpstreamConnection, identity: Identity) -> SharedStream:
        rewrite = self._inside.on_response if self._inside is not None else None
        stream = SharedStream(
            self._upstreams,
            connection,
            identity,
            self._users.renewal_of(identity),
            lambda: self._forget(stream),
            rewrite,
        )
        return stream

    def _make_private(self, stream: SharedStream) -> None:
        """It is for those who are there."""
        self._forget(stream)
        self._private.add(stream)

    def _forget(self, stream: SharedStream) -> None:
        """Nobody joins it any more."""
        self._private.discard(stream)
        if stream.key is not None and self._shared.get(stream.key) is stream:
            del self._shared[stream.key]


class _Attachment:
    """What a client shows, and where its watches are."""

    __slots__ = ("identity", "renew", "shared")

    def __init__(self, identity: Identity, renew: Renew | None, shared: SharedStream) -> None:
        self.identity = identity
        self.renew = renew
        self.shared = shared

    async def renew_token(self) -> None:
        """Replace a token that the proxy obtained for this client if it is no longer valid. Raises RpcError."""
        if self.renew is not None:
            self.identity = identity_from(with_token(metadata_of(self.identity), await self.renew()))
