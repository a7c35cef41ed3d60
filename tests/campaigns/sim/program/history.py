"""The history of one cluster, as watches of all keys on every member report it, and the checks against it.

The keys under `CHECKED` are written only through `History.call`, and are checked for linearizability. The others belong
to recipes, and are checked by the applications that use them.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from itertools import groupby
from typing import Any, Final

import trio

from dualmode import AsyncClient, errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.status import CallError
from dualmode.errors import Code
from tests.campaigns.linearizability.attribution import Attribution
from tests.campaigns.linearizability.checker import Checker
from tests.campaigns.linearizability.operations import Operation, brief
from tests.campaigns.linearizability.store import Changes, Store
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import Machine, World, until
from tests.campaigns.sim.trace import Violation

CHECKED: Final = b"k"
WATCH: Final = "/etcdserverpb.Watch/Watch"
#: After this long without a fault, every request must succeed.
SETTLING_SECONDS: Final = 20.0
_REREAD_REVISIONS: Final = 3
#: The default of --max-connection-age-grace, before which that flag ends no stream.
_AGE_GRACE_SECONDS: Final = 30.0
_REFUSALS: Final = (Code.NOT_FOUND, Code.INVALID_ARGUMENT, Code.OUT_OF_RANGE, Code.RESOURCE_EXHAUSTED)
#: The errors that a request with a revision can get from a healthy cluster. The checker decides whether they are right.
_ORDINARY: Final = (errors.COMPACTED.message, errors.FUTURE_REVISION.message)


class _Attribution(Attribution):
    """Leaves out the revisions that changed no checked key, unless a request claims one."""

    def settle(self, revision: int, reported_at: float) -> None:
        if self._store.changes_at(revision) or revision in self._acknowledged:
            super().settle(revision, reported_at)


class History:
    """The revisions after `revision`, at which the cluster held `keys`."""

    def __init__(self, world: World, revision: int, keys: list[Any]) -> None:
        self._world = world
        self.store = Store()
        self.checker = Checker(lambda: KERNEL.now)
        self.checker.attribution = _Attribution(self.checker.store)
        self.checker.seen_revision = self.first_revision = revision
        for store, prefix in ((self.store, b""), (self.checker.store, CHECKED)):
            store.revision, store.oldest = revision - 1, revision
            store.append(tuple((kv.key, False, kv.SerializeToString()) for kv in keys if kv.key.startswith(prefix)))
        #: When each revision was first reported.
        self.reported_at: dict[int, float] = {}
        #: The ID in the responses so far, or 0 if any may come next.
        self.cluster_id = 0

    # --- Requests -----------------------------------------------------------------------------------------------

    async def call(self, send: Callable[[Any], Awaitable[Any]], draw: Callable[[int], Any]) -> Operation:
        """Send the request that `draw` makes from the operation's number, and check the outcome."""
        operation, began_at = self.checker.begin(draw), KERNEL.now
        try:
            response = await send(operation.request)
        except CallError as error:
            if error.message not in _ORDINARY:
                self.check_error(error, began_at, brief(operation.request))
            is_refusal = (
                error.code in _REFUSALS or not error.may_have_left or error.message == errors.LEADER_CHANGED.message
            )
            self.checker.failed(operation, error.message, is_refusal)
        else:
            self.check_header(response.header)
            self.checker.done(operation, response)
        kind = type(operation.request).__name__
        self._world.trace.note(operation.outcome.value, f"{operation.number} {kind} {operation.message}")
        return operation

    def check_error(self, error: CallError, began_at: float, what: str) -> None:
        """Raise Violation unless a fault can explain the error."""
        if error.code in (Code.INTERNAL, Code.DATA_LOSS):
            raise Violation(f"{what} failed with {error.code.name}: {error.message}")
        if error.message == errors.AUTH_OLD_REVISION.message and began_at <= self._world.users_changed_until:
            return
        if error.message == errors.COMPACTED.message:
            self.check_compacted(what)
        elif self.is_settled(began_at):
            raise Violation(f"{what} failed in a healthy cluster with {error.code.name}: {error.message}")

    def check_compacted(self, what: str) -> None:
        """Raise Violation unless a client has requested a compaction, which `what` has run into."""
        if not self.checker.may_be_compacted(0):
            raise Violation(f"{what} found its revision compacted, although no client has requested a compaction")

    def is_settled(self, moment: float) -> bool:
        """Return whether the cluster had recovered from all faults by `moment`, and has had none since."""
        return self._world.is_calm_since(moment - SETTLING_SECONDS)

    def check_header(self, header: Any) -> None:
        """Raise Violation if a second cluster has responded."""
        self.cluster_id = self.cluster_id or header.cluster_id
        if header.cluster_id != self.cluster_id:
            raise Violation(f"two clusters: {header.cluster_id:x} responds as well as {self.cluster_id:x}")

    # --- Revisions ----------------------------------------------------------------------------------------------

    async def reach(self, revision: int) -> None:
        """Wait until `store` has a revision that a client has seen. The run's time limit covers a lost one."""
        await until(lambda: self.store.revision >= revision, math.inf)

    async def follow(self, machine: Machine) -> None:
        """Record the revisions that one member reports, across its restarts, and compare them with the others'."""
        while True:
            await until(lambda: machine.is_ready)
            what, began_at = f"the watch of all keys at {machine.name}", KERNEL.now
            async with self._world.client(machine.url) as client, trio.open_nursery() as nursery:
                nursery.start_soon(self._reread, machine, client, self.store.revision + 1)
                try:
                    await self._follow(what, await client.cluster.stream(WATCH))
                except CallError as error:
                    is_aged = not self._world.plan.keeps_connections and KERNEL.now - began_at >= _AGE_GRACE_SECONDS
                    if not is_aged:
                        self.check_error(error, KERNEL.now, what)
                nursery.cancel_scope.cancel()
            await trio.sleep(0.5)

    async def _reread(self, machine: Machine, client: AsyncClient, first: int) -> None:
        """Check the keys at the first revisions after an outage, once they are historical.

        Whatever a crash has left in the store above its revision would become part of those.
        """
        for revision in range(first, first + _REREAD_REVISIONS):
            await self.reach(revision + 1)
            request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision, serializable=True)
            what, began_at = f"the list of {machine.name}", KERNEL.now
            try:
                response = await client.call("/etcdserverpb.KV/Range", request, pb.RangeResponse)
            except CallError as error:
                if error.message != errors.FUTURE_REVISION.message:  # The member may lag.
                    self.check_error(error, began_at, what)
            else:
                self.check_list(what, response.kvs, b"", b"\xff", revision)

    async def _follow(self, what: str, stream: Any) -> None:
        """Record a watch's events until a fault or a compaction ends it. Raises CallError or Violation."""
        create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=self.store.revision + 1)
        stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        while (message := await stream.receive()) is not None:
            response = pb.WatchResponse.FromString(message)
            if response.compact_revision:
                self.check_compacted(what)
                return
            if response.canceled:
                break
            for revision, events in groupby(response.events, lambda event: event.kv.mod_revision):
                self.check_header(response.header)
                self.record_events(revision, events)
        if self.is_settled(KERNEL.now):
            raise Violation(f"{what} was ended in a healthy cluster")

    def _change_of(self, event: Any) -> tuple[bytes, bool, bytes]:
        event.kv.key = event.kv.key.removeprefix(self._world.plan.namespace)
        return event.kv.key, event.type == mvccpb.Event.DELETE, event.kv.SerializeToString()

    def record_events(self, revision: int, events: Iterable[Any]) -> None:
        """Record the events of one revision. Raises Violation if it is known to have others."""
        changes: Changes = tuple(map(self._change_of, events))
        self.checker.record_revision(revision, tuple(one for one in changes if one[0].startswith(CHECKED)))
        if revision > self.store.revision:
            self.store.append(changes)
            self.reported_at[revision] = KERNEL.now
        elif changes != (known := self.store.changes_at(revision)):
            raise Violation(f"revision {revision} is {brief(changes)} here, elsewhere {brief(known)}")

    def check_list(self, what: str, found: Any, low: bytes, high: bytes, revision: int) -> None:
        """Raise Violation unless `found` are exactly the keys of a range at a revision that `store` has."""
        got = [(kv.key, kv.value, kv.mod_revision) for kv in found]
        expected = [(kv.key, kv.value, kv.mod_revision) for kv in self.store.between(low, high, revision)]
        if got != expected:
            raise Violation(f"{what} at revision {revision} is {brief(got)}, expected {brief(expected)}")
