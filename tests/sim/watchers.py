"""Clients that watch keys on one member after another, some of them slowly."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import count
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from tests.sim.leases import LEASED
from tests.sim.reference.calls import brief
from tests.sim.reference.oracle import Oracle
from tests.sim.streams import ClientStream
from tests.sim.trace import Violation
from tests.sim.watch_check import WatchCheck
from tests.sim.world import World

_FILTERS = ((), (), (), (pb.WatchCreateRequest.NODELETE,), (pb.WatchCreateRequest.NOPUT,))
_FIRST_REVISION = 2
_ALL = -1


class RandomWatch(WatchCheck):
    """A watch with a random range and random options, whose previous values are checked too."""

    def __init__(self, oracle: Oracle, rng: random.Random, keys: Sequence[bytes]) -> None:
        low, high = sorted(rng.sample(keys, 2))
        ranges = ((b"\0", b"\0"), (low, b"\0"), (low, b""), (low, high), (LEASED, b"l0"))
        super().__init__(oracle, *rng.choice(ranges), _FIRST_REVISION, rng.choice(_FILTERS))
        self._oracle = oracle
        self._wants_previous = rng.random() < 0.5
        self._received: list[bytes] = []

    def request(self, watch_id: int) -> Any:
        """Return the request that resumes the watch."""
        request = super().request(watch_id)
        request.create_request.prev_kv = self._wants_previous
        return request

    def take(self, response: Any) -> None:
        """Check one response. Raises Violation."""
        self._received = [event.kv.SerializeToString() for event in response.events]
        super().take(response)
        for event in response.events:
            revision = event.kv.mod_revision
            is_creation = event.kv.create_revision == revision
            found = event.prev_kv if event.HasField("prev_kv") else None
            expected = self._oracle.model.history[revision - 1].get(event.kv.key)
            if not self._wants_previous or is_creation:
                expected = None
            if found != expected and not (found is None and revision <= self._oracle.state.compacted):
                raise Violation(f"{self}: received {brief(event)}, expected the previous value {brief(expected)}")

    def _expected_events(self, reached: int) -> list[tuple[int, int, bytes]]:
        """Excuse missing changes that a compaction at their revision has removed, as etcd's does.

        It keeps only the last change of each key, so this affects a transaction that changed a key twice.
        """
        expected = super()._expected_events(reached)
        return [one for one in expected if one[2] in self._received or not self._is_compacted_away(one[0], one[2])]

    def _is_compacted_away(self, revision: int, kv: bytes) -> bool:
        last_changes = {key: last for key, _, last in self._oracle.model.changes[revision]}
        return revision <= self._oracle.state.compacted and kv not in last_changes.values()


class WatchClient:
    """One client with a few watches on one stream."""

    def __init__(self, world: World, name: str, keys: Sequence[bytes]) -> None:
        self._world = world
        self._rng = world.fork(name)
        self.checks = [RandomWatch(world.oracle, self._rng, keys) for _ in range(self._rng.randint(1, 4))]
        self._stream: ClientStream | None = None
        #: The watches by ID: those requested, and those confirmed as created.
        self._requested: dict[int, WatchCheck] = {}
        self._active: dict[int, WatchCheck] = {}
        self._ids = count(1)

    async def run(self) -> None:
        """Watch until cancelled, reconnecting when the connection is lost and occasionally at random."""
        while True:
            process = await self._world.any_voter(self._rng)
            stream = self._stream = ClientStream(process, self._on_response)
            self._requested, self._active = {}, {}
            for check in self.checks:
                self._watch(stream, check)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stream.serve, "Watch")
                nursery.start_soon(self._stall_or_disconnect, stream)
                await stream.closed.wait()
                nursery.cancel_scope.cancel()
            await trio.sleep(0.01)

    async def _stall_or_disconnect(self, stream: ClientStream) -> None:
        rng = self._rng
        while True:
            await trio.sleep(rng.expovariate(1 / 0.7))
            choice = rng.random()
            if choice < 0.2:
                stream.stall()
                await trio.sleep(rng.choice((0.3, 1.0)))
                stream.resume_reading()
            elif choice < 0.5:
                stream.request(pb.WatchRequest(progress_request={}))
            elif choice < 0.7:
                stream.disconnect()
                if choice < 0.6:  # It reads some of the history again.
                    check = rng.choice(self.checks)
                    check.next_revision = rng.randint(_FIRST_REVISION, check.next_revision)

    def _watch(self, stream: ClientStream, check: WatchCheck) -> None:
        watch_id = next(self._ids)
        self._requested[watch_id] = check
        stream.request(check.request(watch_id))

    def _on_response(self, message: bytes) -> None:
        response = pb.WatchResponse.FromString(message)
        watch_id, stream = response.watch_id, self._stream
        if watch_id == _ALL:
            # A progress notification applies to all watches of the stream.
            for check in self._active.values():
                check.take(response)
            return
        check = self._requested[watch_id]
        check.take(response)
        if response.created:
            self._active[watch_id] = check
        elif response.canceled:
            del self._active[watch_id]
            if stream is not None:
                self._watch(stream, check)

    async def finish(self) -> None:
        """Wait until all events have been received, while `run` continues. Raises Violation on a timeout.

        The client leaves a member without a leader, which may have been removed without ever learning of it.
        """
        due = self._world.oracle.revision
        with trio.move_on_after(30):
            while any(check.next_revision <= due for check in self.checks):
                if self._stream is not None and not self._stream.has_leader:
                    self._stream.disconnect()
                elif self._stream is not None:
                    self._stream.request(pb.WatchRequest(progress_request={}))
                await trio.sleep(0.2)
            return
        raise Violation(f"{' and '.join(map(str, self.checks))} did not reach revision {due}")
