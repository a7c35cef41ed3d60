"""Fakes for testing the lease service: a call, a stream, a log with controlled apply, and a leader."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import trio

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling
from dualmode.errors import RpcError
from dualmode.member.lease.lessor import AppliedLeases, Lessor
from dualmode.member.lease.service import LeaseService
from dualmode.member.replica.leader_streams import LeaderStreams
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.state.leases import apply_checkpoint, apply_grant, apply_revoke
from dualmode.peer.renewal_lane import RenewalLane
from dualmode.rpc.calls import Reply
from dualmode.rpc.grpc.framing import unframed
from dualmode.rpc.step_scheduler import StepScheduler

HEADERS = ResponseHeaders(0xC0FFEE, 0xBEEF)


class FakeCall:
    """A unary call that records its response or error."""

    def __init__(self) -> None:
        self.metadata: Any = None
        self.peer: Any = None
        self.message: bytes | None = None
        self.error: RpcError | None = None
        self.spawned: list[tuple[Any, ...]] = []

    def on_disconnect(self, callback: Any) -> None: ...

    def spawn(self, function: Any, *arguments: Any) -> None:
        self.spawned.append((function, *arguments))

    async def run_spawned(self) -> None:
        """Run the task that the handler spawned. An error that it raises fails the call."""
        ((function, *arguments),) = self.spawned
        try:
            await function(*arguments)
        except RpcError as error:
            self.fail(error)

    def reply(self, message: bytes) -> None:
        assert self.message is None
        assert self.error is None
        self.message = message

    def fail(self, error: RpcError) -> None:
        assert self.message is None
        assert self.error is None
        self.error = error


class FakeStream:
    """A keep-alive stream whose client sends one request per lease ID and then half-closes."""

    #: Whether requests are offered to the handler's callback before its task receives them.
    offers = True

    def __init__(self, *lease_ids: int) -> None:
        self.metadata: Any = SimpleNamespace(has_leader=False)
        self.peer: Any = None
        self.requests = deque(
            etcdserverpb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString() for lease_id in lease_ids
        )
        self.responses: list[Any] = []
        self.unsent_bytes = 0
        self.is_open = True
        self.error: RpcError | None = None
        self._immediate_handler: Callable[[list[bytes]], int] = lambda messages: 0

    async def receive(self) -> bytes | None:
        await trio.lowlevel.checkpoint()
        if self.offers and self.requests:
            for _ in range(self._immediate_handler(list(self.requests))):
                self.requests.popleft()
        return self.requests.popleft() if self.requests else None

    def respond_immediately(self, handler: Callable[[list[bytes]], int]) -> None:
        self._immediate_handler = handler

    def send_frames(self, data: bytes, count: int) -> None:
        messages = list(unframed(data))
        assert len(messages) == count
        for message in messages:
            self.send_now(message)

    def send_now(self, message: bytes) -> None:
        self.responses.append(etcdserverpb.LeaseKeepAliveResponse.FromString(message))

    async def send(self, message: bytes) -> None:
        self.send_now(message)

    async def wait_for_capacity(self) -> None:
        while self.unsent_bytes:  # noqa: ASYNC110 - the test changes it
            await trio.sleep(1)

    def on_drained(self, callback: Any) -> None: ...

    def on_disconnect(self, callback: Any) -> None: ...

    def end(self, error: RpcError | None = None) -> None:
        self.error = error
        self.is_open = False


class FakeRows:
    """Lease rows and attachments, without a store."""

    def __init__(self) -> None:
        self.saved: dict[int, tuple[int, int]] = {}
        self.keys: dict[int, list[bytes]] = {}

    def save(self, lease_id: int, ttl_seconds: int, remaining_seconds: int = 0) -> None:
        self.saved[lease_id] = (ttl_seconds, remaining_seconds)

    def remove(self, lease_id: int) -> None:
        del self.saved[lease_id]

    def keys_of(self, lease_id: int) -> list[bytes]:
        return self.keys.get(lease_id, [])

    def keys_from(self, lease_id: int, start: bytes, limit: int) -> list[bytes]:
        return [key for key in self.keys_of(lease_id) if key >= start][:limit]

    def begin_transaction(self) -> None: ...

    def commit_transaction(self) -> None: ...

    def delete_range(self, key: bytes, range_end: bytes) -> list[bytes]:
        return []


class FakeLeader:
    """A leader with preset results, which stands for either a remote leader or this member's quorum."""

    def __init__(self) -> None:
        self.is_known = True
        self.is_confirmed = True
        self.is_caught_up = True
        self.may_follow_etcd = False
        self.confirm_error: RpcError | None = None
        self.confirmations = 0
        self.keep_alive_result: int | RpcError = errors.NO_LEADER
        self.batches: list[list[int]] = []
        self.delay_seconds = 0.0
        self.time_to_live_result: Any = errors.NO_LEADER

    def may_be_replaced(self, lease_id: int) -> bool:
        return False

    async def confirm(self) -> None:
        await trio.lowlevel.checkpoint()
        self.confirmations += 1
        if self.confirm_error is not None:
            raise self.confirm_error

    async def confirm_term(self) -> None:
        await self.confirm()

    async def keep_alive(self, lane: RenewalLane) -> None:
        with lane.attempt(1000.0):
            lane.complete(await self.renew(lane.lease_ids))

    async def renew(self, lease_ids: list[int]) -> list[int]:
        self.batches.append(lease_ids)
        await trio.sleep(self.delay_seconds)
        if not isinstance(self.keep_alive_result, int):
            raise self.keep_alive_result
        return [self.keep_alive_result] * len(lease_ids)

    async def time_to_live(self, lease_id: int, with_keys: bool) -> Any:
        await trio.lowlevel.checkpoint()
        if isinstance(self.time_to_live_result, type):
            raise self.time_to_live_result
        return self.time_to_live_result


class LeaseHarness:
    """A lease service with fake dependencies. Unless `applies_immediately` is set, proposals wait for `apply`."""

    def __init__(
        self,
        *,
        is_primary: bool = True,
        applies_immediately: bool = True,
        checkpoint_interval_seconds: float | None = None,
        **options: Any,
    ) -> None:
        self.lessor = Lessor(2, checkpoint_interval_seconds)
        if is_primary:
            self.lessor.promote(trio.current_time(), 0.0)
        self.rows = FakeRows()
        self.leader = FakeLeader()
        self.leader_streams = LeaderStreams()
        self.proposed: deque[tuple[int, Any, Reply]] = deque()
        self.propose_error: RpcError | None = None
        self.applies_immediately = applies_immediately
        self.next_ids = [0, 77, 78, 79]
        self.revision = 5
        self.service = LeaseService(
            self.lessor,
            options.pop("attached", self.rows),
            self.leader,
            self.leader_streams,
            flusher=Flusher(),
            polling=Polling(Flusher()),
            scheduler=StepScheduler(),
            propose=self.propose,
            header_field=self.header_field,
            next_lease_id=lambda: self.next_ids.pop(0),
            request_timeout_seconds=7.0,
            **options,
        )

    async def serve(self, *streams: FakeStream) -> None:
        """Run the service until these keep-alive streams have ended. Each records its error in `error`."""

        async def serve_one(stream: Any) -> None:
            try:
                await self.service.keep_alive(stream)
            except RpcError as error:
                stream.end(error)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.service.run)
            async with trio.open_nursery() as handlers:
                for stream in streams:
                    handlers.start_soon(serve_one, stream)
            nursery.cancel_scope.cancel()

    def header_field(self) -> bytes:
        return HEADERS.field(self.revision)

    def propose(self, message: bytes, request: Any, reply: Reply, caller: Caller = ANONYMOUS) -> None:
        if self.propose_error is not None:
            raise self.propose_error
        assert type(request).FromString(message) == request
        self.proposed.append((requests.kind_of(request), request, reply))
        if self.applies_immediately:
            self.apply()

    def apply(self, leave: int = 0) -> None:
        """Apply the pending proposals, except for the last `leave`."""
        applied = AppliedLeases(self.lessor, trio.current_time)
        while len(self.proposed) > leave:
            kind, request, reply = self.proposed.popleft()
            try:
                if kind == requests.LEASE_GRANT:
                    reply.reply(apply_grant(applied, self.rows, request, self.header_field))
                elif kind == requests.LEASE_REVOKE:
                    reply.reply(apply_revoke(self.rows, applied, self.rows, request, self.header_field))
                else:
                    reply.reply(apply_checkpoint(applied, self.rows, request, self.header_field))
            except RpcError as error:
                reply.fail(error)

    def call(self, method: Any, request: Any) -> Any:
        """Make a unary call and return its decoded response or its error."""
        call = FakeCall()
        try:
            method(call, request.SerializeToString())
        except RpcError as error:
            return error
        return self.outcome(call, request)

    def outcome(self, call: FakeCall, request: Any) -> Any:
        """Return the call's decoded response or its error."""
        if call.message is None:
            return call.error
        response = getattr(etcdserverpb, type(request).__name__.replace("Request", "Response"))
        return response.FromString(call.message)
