"""Does: a streaming call to the members that outlives each of them: when one is lost, it goes on at another one.

Who owns it says what has to be sent anew. It ends for good when a member refuses it, or when none has taken it for a
while: then it has the error that clients would have had.
"""

from __future__ import annotations

import math
from typing import Final, Protocol

import trio

from dualmode import limits
from dualmode.client.calls import ClientStream
from dualmode.client.connection import UpstreamConnection
from dualmode.client.status import CallError
from dualmode.errors import Code, RpcError
from dualmode.http.interface import Pairs
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.internal_calls import ready_connection
from dualmode.proxy.endpoints.probing import request_head
from dualmode.proxy.forwarding.grpc_messages import client_error
from dualmode.proxy.forwarding.retry_rule import is_endpoint_loss, is_stale_token
from dualmode.proxy.sharing.identities import Renew, with_token
from dualmode.runtime.waking import Signal, WakeUp

#: How long a client's stream is held when its member is lost and no other one takes it; for a client that wants to hear
#: when there is no leader (`hasleader`), about as long as a member would let it wait.
PROXY_STREAM_LOST_SECONDS: Final = 60.0
PROXY_STREAM_LEADERLESS_SECONDS: Final = 10.0
#: Between two tries to go on with a stream.
PROXY_STREAM_PAUSE_SECONDS: Final = 0.1


class Owner(Protocol):
    """Who reads what the members say."""

    def on_message(self, message: bytes) -> None:
        """May raise RpcError: then the call is over."""

    def survives(self, error: RpcError) -> bool:
        """Handle a member's refusal, and return whether the call should be reopened in spite of it."""

    def on_loss(self, error: RpcError) -> None:
        """The member was lost; whatever was sent and not answered is lost too."""

    def on_reconnect(self) -> None:
        """There is another one: what is sent from now on goes there."""

    def on_end(self, error: RpcError) -> None:
        """It is over for good. Called once."""


class ResumableCall:
    """`run` is its task. What is sent while there is no member is dropped when there is one: its owner sends anew."""

    def __init__(
        self,
        upstreams: Upstreams,
        path: bytes,
        metadata: Pairs,
        connection: UpstreamConnection,
        owner: Owner,
        *,
        renew: Renew | None = None,
        has_one_request: bool = False,
    ) -> None:
        """Begun on a connection on which a stream may be opened now."""
        self._has_one_request = has_one_request
        self._upstreams = upstreams
        self._cluster_generation = upstreams.cluster_generation
        self._path = path
        self.metadata = metadata
        #: Replaces the token in `metadata` before each reconnection; None if the client brought the token.
        self.renew = renew
        self._owner = owner
        self._unsent: list[bytes] = []
        self._wake = WakeUp()
        self._room = Signal()
        self._scope = trio.CancelScope()
        self.is_over = False
        #: Since when no member has said anything.
        self._lost_at = math.inf
        self.connection = connection
        self._call = self._begin(connection)

    def _begin(self, connection: UpstreamConnection) -> ClientStream:
        call = ClientStream(connection)
        call.start(request_head(connection.target, self._path).plus(*self.metadata))
        return call

    def send(self, message: bytes) -> None:
        """Queues it. Who asks for much waits for room."""
        self._unsent.append(message)
        self._wake.set()

    async def wait_for_room(self) -> None:
        """Until what was queued has gone out, more or less."""
        while len(self._unsent) > limits.PROXY_WATCH_REQUESTS and not self.is_over:
            await self._room.wait()

    def end(self, error: RpcError) -> None:
        """Nobody needs it any more, or it cannot go on."""
        if not self.is_over:
            self.is_over = True
            self._room.set()
            self._scope.cancel()
            self._call.cancel()
            self._owner.on_end(error)

    async def run(self) -> None:
        """Until it is over, however that comes."""
        error = RpcError(Code.CANCELLED, "the proxy is closing")
        try:
            with self._scope:
                is_lost = True
                while is_lost and not self.is_over:
                    error, is_lost = await self._serve()
                    self._call.cancel()
                    if is_lost:
                        self._owner.on_loss(error)
                        is_lost = await self._resume()
        finally:
            self.end(error)

    async def _serve(self) -> tuple[RpcError, bool]:
        """Reads and writes at one member to the end. Gives why it came, and whether it is that of the member only."""
        error, is_lost = RpcError(Code.UNAVAILABLE, "the endpoint has ended the stream"), True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            nursery.start_soon(self._leave, nursery.cancel_scope)
            try:
                while (message := await self._call.receive()) is not None:
                    self._lost_at = math.inf
                    self._owner.on_message(message)
            except CallError as cause:
                error, is_lost = client_error(cause), self._can_resume(cause)
            except RpcError as cause:  # a message that must not pass
                error, is_lost = cause, False
            nursery.cancel_scope.cancel()
        if is_lost and not self.connection.is_open:
            error = RpcError(Code.UNAVAILABLE, f"the endpoint was lost: {self.connection.reason}")
        return error, is_lost

    def _can_resume(self, error: CallError) -> bool:
        if is_stale_token(error.message):
            return self.renew is not None
        return is_endpoint_loss(error) or self._owner.survives(error)

    async def _leave(self, scope: trio.CancelScope) -> None:
        """With the endpoint, also where that could still finish what is open."""
        await self.connection.leaving.wait()
        scope.cancel()

    async def _write(self) -> None:
        try:
            while True:
                await self._wake.wait()
                while self._unsent:
                    messages, self._unsent = self._unsent, []
                    for message in messages:
                        await self._call.send(message)
                    self._room.set()
                    if self._has_one_request:
                        await self._call.close_send()
        except CallError:
            return  # the reader hears of it too

    async def _resume(self) -> bool:
        """Whether another member has taken it."""
        wants_leader = any(name == b"hasleader" for name, _ in self.metadata)
        seconds = PROXY_STREAM_LEADERLESS_SECONDS if wants_leader else PROXY_STREAM_LOST_SECONDS
        self._lost_at = min(self._lost_at, trio.current_time())
        with trio.move_on_at(self._lost_at + seconds):
            while True:
                # So that one member that refuses is not asked without a pause.
                await trio.sleep(PROXY_STREAM_PAUSE_SECONDS)
                try:
                    if self.renew is not None:
                        token = await self.renew()
                        self.metadata = with_token(self.metadata, token)
                    connection = await ready_connection(self._upstreams)
                except RpcError as error:
                    if error.code is Code.PERMISSION_DENIED:
                        return False
                    continue
                if self._upstreams.cluster_generation != self._cluster_generation:
                    return False
                self._unsent.clear()
                self._room.set()
                self.connection = connection
                self._call = self._begin(connection)
                self._owner.on_reconnect()
                return True
        return False
