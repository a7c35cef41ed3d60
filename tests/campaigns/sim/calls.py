"""Calls of the fast mode's clients, which go straight to a member's handlers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.http.routing import PeerIdentity
from dualmode.rpc.local_calls import LocalCall
from tests.campaigns.differential.methods import METHODS
from tests.campaigns.sim.credentials import AS_ROOT, Metadata, credentials_of
from tests.campaigns.sim.network import Network
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.reference.accounts import Identity
from tests.campaigns.sim.reference.calls import Call, brief
from tests.campaigns.sim.reference.oracle import Oracle, is_linearizable_read, response_of
from tests.campaigns.sim.streams import ClientStream
from tests.campaigns.sim.trace import Violation

#: Below the members' request timeout.
_TIMEOUT_SECONDS: Final = 2.0
#: Far above that timeout and the duration of the faults. A member that stays up must respond within this time.
PATIENT_SECONDS: Final = 40.0


class _Task:
    """The current task, which must end with its process even while it is shielded from cancellation."""

    def __init__(self, scope: trio.CancelScope) -> None:
        self._scope = scope
        self._task: Any = trio.lowlevel.current_task()

    def disconnect(self) -> None:
        status = self._task._cancel_status
        while status._scope is not self._scope:
            status._scope.shield, status = False, status.parent
        self._scope.cancel()


class UnaryCall(LocalCall):
    """A unary call whose tasks end when its client leaves or its process exits, and fail the run if they crash."""

    def __init__(self, metadata: Metadata, peer: PeerIdentity) -> None:
        super().__init__(metadata, peer)
        self._process = metadata.process
        self._scopes: list[trio.CancelScope] = []
        self._on_disconnect: Callable[[], None] = lambda: None

    def reply(self, message: bytes) -> None:
        if self.is_over:
            raise Violation(f"{self._process.node.name} responded twice to one call")
        super().reply(message)

    def on_disconnect(self, callback: Callable[[], None]) -> None:
        self._on_disconnect = callback

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        scope = trio.CancelScope()
        self._scopes.append(scope)
        if not self.is_awaited:
            scope.cancel()
        self._process.node.nursery.start_soon(self._run, scope, function, args)

    async def _run(self, scope: trio.CancelScope, function: Callable[..., Awaitable[Any]], args: Any) -> None:
        task = _Task(scope)
        self._process.calls[task] = None
        try:
            with scope:
                if not self._process.is_alive:
                    return
                await function(*args)
                if not self.is_over:
                    raise Violation(f"{function} returned without a response")
        except* RpcError as group:
            self.fail(group.exceptions[0])
        except* Exception:
            if self._process.is_alive and not self._process.may_fail:  # Otherwise the process is exiting.
                raise
        finally:
            del self._process.calls[task]

    def disconnect(self) -> None:
        self.is_awaited = False
        if not self.is_over and self._process.is_alive:
            self._on_disconnect()
        for scope in self._scopes:
            scope.cancel()


async def call_member(
    process: MemberProcess,
    method: str,
    request: Any,
    identity: Identity = AS_ROOT,
    timeout_seconds: float = _TIMEOUT_SECONDS,
    on_arrival: Callable[[], None] = lambda: None,
    on_response: Callable[[], None] = lambda: None,
) -> Any:
    """Call an RPC and return its response. Raises its `RpcError`, or `ConnectionError` if the outcome is unknown."""
    network = process.node.network
    await trio.sleep(network.delay_seconds)
    if not process.is_alive:
        raise ConnectionError
    on_arrival()
    send = _call_stream if method == "LeaseKeepAlive" else _call_unary
    with trio.move_on_after(timeout_seconds) as scope:
        process.calls[task := _Task(scope)] = None
        try:
            result = await send(process, method, request, identity)
            on_response()
        except RpcError as error:
            result = error
        finally:
            del process.calls[task]
        await trio.sleep(network.delay_seconds)
    if scope.cancelled_caught and process.is_alive:
        process.node.trace.note(f"{method} timeout", process.node.name)
        if timeout_seconds == PATIENT_SECONDS:
            raise Violation(f"{process.node.name} never responds to {method} {brief(request)}")
    if scope.cancelled_caught or not process.is_alive:  # A response from a process that has died meanwhile is lost.
        raise ConnectionError
    if not isinstance(result, RpcError):
        return result
    if result.code is Code.INTERNAL:
        raise Violation(f"{process.node.name} fails {method} with {result}")
    raise result


async def _call_unary(process: MemberProcess, method: str, request: Any, identity: Identity) -> Any:
    call = UnaryCall(*credentials_of(process, identity))
    process.calls[call] = None
    try:
        process.read(lambda: process.handlers[method](call, request.SerializeToString()))
        if method == "RangeStream":  # Its messages are joined, which merges them.
            return pb.RangeStreamResponse.FromString(await call.result()).range_response
        return METHODS[method].response.FromString(await call.result())
    finally:
        del process.calls[call]
        call.disconnect()


async def _call_stream(process: MemberProcess, method: str, request: Any, identity: Identity) -> Any:
    """Send one request on a stream, and return all its responses merged into one."""
    messages: list[bytes] = []
    stream = ClientStream(process, messages.append, identity)
    stream.request(request)
    stream.half_close()
    await stream.serve(method)
    if stream.error is not None:
        raise stream.error
    return METHODS[method].response.FromString(b"".join(messages))


async def checked_call(
    oracle: Oracle,
    process: MemberProcess,
    method: str,
    request: Any,
    identity: Identity = AS_ROOT,
    timeout_seconds: float = _TIMEOUT_SECONDS,
) -> Any:
    """Make a call that the oracle checks. Return its response or `RpcError`, or None if the outcome is unknown."""
    call = oracle.begin(method, request, identity, process.member.store.applied_index)
    network = process.node.network
    leadership = _leadership(network) if method == "LeaseTimeToLive" else None
    # A leader counts the voters that it has applied, and may be behind its followers in that.
    leaders = [one.member for one in network.processes.values() if one.member.replica.is_leader]
    first_index = min(member.store.applied_index for member in (process.member, *leaders))

    def on_response() -> None:
        _check_confirmed(oracle, process, call, first_index)
        if leadership is not None and leadership == _leadership(network):
            call.leader_index = call.applied_index

    return await oracle.check(
        lambda: call_member(process, method, request, identity, timeout_seconds, on_response=on_response), call
    )


class MemberClient:
    """A `healthy.Server` whose calls the oracle checks too."""

    namespace = b""

    def __init__(self, oracle: Oracle, process: MemberProcess) -> None:
        self.name = process.node.name
        self._oracle = oracle
        self._process = process

    async def call(self, method: str, request: Any) -> Any:
        """See `healthy.Server`."""
        return response_of(await checked_call(self._oracle, self._process, method, request))

    async def watch(self, request: Any, on_response: Callable[[Any], None]) -> object:
        """See `healthy.Server`."""
        stream = ClientStream(self._process, lambda message: on_response(pb.WatchResponse.FromString(message)))
        stream.metadata.has_leader = True
        stream.request(request)
        await stream.serve("Watch")
        await trio.lowlevel.checkpoint()  # The stream's own scope can absorb the caller's cancellation.
        return stream.error


def _leadership(network: Network) -> tuple[int, int] | None:
    """Return the term and the leader, if all running members agree on them and the leader runs dualmode."""
    views = {(one.member.replica.node.term, one.member.replica.node.leader) for one in network.processes.values()}
    return next((view for view in views if len(views) == 1 and view[1] not in (0, *network.etcd_ids)), None)


def _check_confirmed(oracle: Oracle, process: MemberProcess, call: Call, first_index: int) -> None:
    """Raise Violation if a linearizable read is served although no quorum has confirmed a leader since it arrived.

    Such a read is stale only if the leader has just been replaced, which few runs achieve. The quorum may be one of any
    membership since the entry `first_index`.
    """
    if is_linearizable_read(call):
        groups = process.node.network.confirmations.groups_for(process.node.member_id, call.began_at)
        memberships = oracle.members.since(first_index)
        if not any(2 * len(group & one.voters) > len(one.voters) for group in groups for one in memberships):
            raise Violation(f"{process.node.name} served {call} without a confirmation by a quorum")
