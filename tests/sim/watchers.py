"""Clients that watch keys on one member after another, some of them slowly."""

from __future__ import annotations

from itertools import count

import trio

from dualmode.api import etcdserverpb as pb
from tests.sim.streams import ClientStream
from tests.sim.trace import Violation
from tests.sim.watch_check import WatchCheck
from tests.sim.world import World
from tests.sim.writers import KEYS, any_voter

_INTERVALS = ((b"k", b"l"), (KEYS[0], b""), (KEYS[1], KEYS[3]), (b"l/", b"l0"))
_FIRST_REVISION = 2
_ALL = -1


class WatchClient:
    """One client with two watches on one stream."""

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        self._rng = world.fork(name)
        filters = self._rng.choice(((), (), (pb.WatchCreateRequest.NODELETE,), (pb.WatchCreateRequest.NOPUT,)))
        self.checks = [
            WatchCheck(world.ledger, *self._rng.choice(_INTERVALS), _FIRST_REVISION, one) for one in ((), filters)
        ]
        self._stream: ClientStream | None = None
        #: The watches by ID: those requested, and those confirmed as created.
        self._requested: dict[int, WatchCheck] = {}
        self._active: dict[int, WatchCheck] = {}
        self._ids = count(1)

    async def run(self) -> None:
        """Watch until cancelled, reconnecting when the connection is lost and occasionally at random."""
        while True:
            process = await any_voter(self._world, self._rng)
            stream = self._stream = ClientStream(process, self._on_response)
            self._requested, self._active = {}, {}
            for check in self.checks:
                self._watch(stream, check)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stream.serve, process.member.watch.watch)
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
            elif choice < 0.6:
                stream.disconnect()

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
        due = self._world.ledger.revision
        with trio.move_on_after(30):
            while any(check.next_revision <= due for check in self.checks):
                if self._stream is not None and not self._stream.has_leader:
                    self._stream.disconnect()
                elif self._stream is not None:
                    self._stream.request(pb.WatchRequest(progress_request={}))
                await trio.sleep(0.2)
            return
        raise Violation(f"{' and '.join(map(str, self.checks))} did not reach revision {due}")
