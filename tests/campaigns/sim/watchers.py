"""Clients that watch keys on one member after another, some of them slowly."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Sequence
from copy import copy
from itertools import count
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from tests.campaigns.differential.accounts import USERS
from tests.campaigns.sim.credentials import AS_ROOT
from tests.campaigns.sim.leases import LEASED
from tests.campaigns.sim.reference.accounts import READ, Identity
from tests.campaigns.sim.reference.calls import brief
from tests.campaigns.sim.reference.model import State
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.streams import ClientStream
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.watch_check import WatchCheck
from tests.campaigns.sim.world import World

_FILTERS = ((), (), (), (pb.WatchCreateRequest.NODELETE,), (pb.WatchCreateRequest.NOPUT,))
_FIRST_REVISION = 2
_ALL = -1
#: Far above the IDs that a member assigns in a run.
_FIRST_CHOSEN_ID = 100_000
_PROGRESS_REQUEST = pb.WatchRequest(progress_request={})


class RandomWatch(WatchCheck):
    """A watch with a random range and random options, whose previous values are checked too."""

    def __init__(self, oracle: Oracle, rng: random.Random, keys: Sequence[bytes], is_single: bool = False) -> None:
        low, high = sorted(rng.sample(keys, 2))
        ranges = ((b"\0", b"\0"), (low, b"\0"), (LEASED, b"l0"), *((low, b""), (low, high), (low, high)) * 2)
        ranges = ((low, b""),) if is_single else ranges
        now, compacted = oracle.revision, oracle.state.compacted
        starts = (_FIRST_REVISION, compacted, compacted + 1, now - rng.randrange(30), now, now + 1, now + 10)
        # 0 stands for the member's next revision, which its response reveals.
        start = 0 if rng.random() < 0.3 else max(_FIRST_REVISION, rng.choice(starts))
        super().__init__(oracle, *rng.choice(ranges), start, rng.choice(_FILTERS))
        self._wants_fragments = rng.random() < 0.3
        self._oracle = oracle
        self._wants_previous = rng.random() < 0.5
        self._received: list[bytes] = []
        #: The member's applied index when the watch was last requested.
        self.requested_index = 0

    def twin(self, rng: random.Random) -> RandomWatch:
        """Return an equal watch from a nearby revision. A member serves equal watches together."""
        twin = copy(self)
        twin.next_revision = max(_FIRST_REVISION, self._oracle.revision + rng.choice((-5, 0, 1, 1, 2, 10)))
        return twin

    def request(self, watch_id: int) -> Any:
        """Return the request that resumes the watch."""
        request = super().request(watch_id)
        request.create_request.prev_kv = self._wants_previous
        request.create_request.fragment = self._wants_fragments
        return request

    def is_permitted(self, state: State, identity: Identity) -> bool:
        """Return whether the user may create or keep this watch."""
        return state.accounts.may(identity.user, READ, self._key, self._range_end)

    def take_creation(self, response: Any, oldest_revision: int) -> None:
        """Check the confirmation by a member that had applied `oldest_revision` before. Raises Violation."""
        if response.header.revision < oldest_revision:
            raise Violation(f"{self}: created at revision {response.header.revision}, after {oldest_revision}")
        self.next_revision = self.next_revision or response.header.revision + 1

    def take(self, response: Any) -> None:
        """Check one response. Raises Violation."""
        if not response.canceled and response.header.revision + 1 < self.next_revision:
            raise Violation(f"{self}: {brief(response)} would make its client resume too early")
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
    """One client that creates and cancels watches on one stream, as root or as a user with few permissions."""

    def __init__(self, world: World, name: str, keys: Sequence[bytes]) -> None:
        self._world = world
        self._oracle = world.oracle
        self._rng = world.fork(name)
        self._keys = keys
        self._identity = Identity(USERS[1]) if world.plan.focus == "accounts" else AS_ROOT
        self._most_watches = self._rng.choice((2, 4, 12))
        self._is_single = world.plan.watches_single_keys
        self._checks = [
            RandomWatch(world.oracle, self._rng, keys, self._is_single) for _ in range(self._rng.randint(1, 4))
        ]
        self.events = 0
        self._stream: ClientStream | None = None
        self._ids = count(_FIRST_CHOSEN_ID)
        #: The unconfirmed creations in order, each with its requested ID and the member's applied index at the time.
        self._requested: deque[tuple[RandomWatch, int, int]] = deque()
        self._active: dict[int, RandomWatch] = {}
        #: The IDs whose cancellation has been requested but not confirmed.
        self._cancelled: set[int] = set()
        self._fragments: list[Any] = []

    async def run(self) -> None:
        """Watch until cancelled, reconnecting when the connection is lost and occasionally at random."""
        while True:
            process = await self._world.any_voter(self._rng)
            stream = self._stream = ClientStream(process, self._on_response, self._identity)
            self._requested, self._active, self._cancelled, self._fragments = deque(), {}, set(), []
            for check in self._checks:
                self._watch(stream, check)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stream.serve, "Watch")
                nursery.start_soon(self._act_randomly, stream)
                await stream.closed.wait()
                nursery.cancel_scope.cancel()
            await trio.sleep(0.01)

    async def _act_randomly(self, stream: ClientStream) -> None:
        rng, pause_seconds = self._rng, self._world.plan.watcher_pause_seconds
        while not self._world.is_over.is_set():
            if rng.random() < 0.7:  # Otherwise the member reads several requests at once.
                await trio.sleep(rng.expovariate(1 / pause_seconds))
            choice = rng.random()
            if choice < 0.07:
                stream.stall()
                self._world.network.later(pause_seconds * rng.choice((1, 3, 10)), stream.resume_reading)
            elif choice < 0.4:
                stream.request(_PROGRESS_REQUEST)
            elif choice < 0.44:
                stream.disconnect()
                return
            elif choice < 0.75 and len(self._checks) < self._most_watches:
                self._checks.append(RandomWatch(self._oracle, rng, self._keys, self._is_single))
                self._watch(stream, self._checks[-1])
                if rng.random() < 0.4:
                    self._checks.append(rng.choice((self._checks[-1], rng.choice(self._checks))).twin(rng))
                    self._watch(stream, self._checks[-1])
            elif len(staying := sorted(self._active.keys() - self._cancelled)) > 1:
                self._cancelled.add(watch_id := rng.choice(staying))
                self._checks.remove(self._active[watch_id])
                stream.request(pb.WatchRequest(cancel_request={"watch_id": watch_id}))

    def _watch(self, stream: ClientStream, check: RandomWatch) -> None:
        watch_id = self._rng.choice((0, next(self._ids)))
        self._requested.append((check, watch_id, stream.applied_index))
        check.requested_index = stream.applied_index
        stream.request(check.request(watch_id))

    def _on_response(self, message: bytes) -> None:
        response = pb.WatchResponse.FromString(message)
        if self._fragments and response.watch_id != self._fragments[0].watch_id:
            raise Violation(f"{brief(response)} interrupts the fragments of another watch")
        self._fragments.append(response)
        if response.fragment:
            return
        if len(self._fragments) > 1:
            events = [event for fragment in self._fragments for event in fragment.events]
            response = pb.WatchResponse(header=response.header, watch_id=response.watch_id, events=events)
        self._fragments = []
        self.events += len(response.events)
        if response.created:
            self._on_created(response)
        elif response.canceled:
            self._on_canceled(response)
        elif response.watch_id == _ALL:  # A progress notification for all watches of the stream.
            for check in self._active.values():
                check.take(response)
        elif response.watch_id in self._active:
            self._active[response.watch_id].take(response)
        else:
            raise Violation(f"{brief(response)} is for a watch that does not exist")

    def _on_created(self, response: Any) -> None:
        check, watch_id, applied_index = self._requested.popleft()
        states = self._oracle.states_since(applied_index)
        if not any(check.is_permitted(state, self._identity) != response.canceled for state in states):
            raise Violation(f"{check} as {self._identity.user}: the model's permissions rule out {brief(response)}")
        if response.canceled:
            self._checks.remove(check)
        elif watch_id not in (0, response.watch_id) or response.watch_id in self._active:
            raise Violation(f"{check} asked for the ID {watch_id}, and got {response.watch_id}")
        else:
            check.take_creation(response, states[-1].revision)
            self._active[response.watch_id] = check

    def _on_canceled(self, response: Any) -> None:
        check = self._active.pop(response.watch_id, None)
        if response.watch_id in self._cancelled and not response.compact_revision:
            self._cancelled.remove(response.watch_id)
        elif check is None:
            raise Violation(f"{brief(response)} is for a watch that does not exist")
        elif "permission denied" in response.cancel_reason:
            states = self._oracle.states_since(check.requested_index)
            if all(check.is_permitted(state, self._identity) for state in states):
                raise Violation(f"{check} is cancelled, although {self._identity.user} has kept the permission")
            self._checks.remove(check)
        else:
            check.take(response)
            if check in self._checks and self._stream is not None:
                self._watch(self._stream, check)

    async def finish(self) -> None:
        """Wait until all events have been received, while `run` continues. Raises Violation on a timeout.

        The client leaves a member without a leader, which may have been removed without ever learning of it.
        """
        due = self._oracle.revision
        with trio.move_on_after(30):
            while behind := [check for check in self._checks if check.next_revision <= due]:
                if self._stream is not None and not self._stream.has_leader:
                    self._stream.disconnect()
                elif self._stream is not None:
                    self._stream.request(_PROGRESS_REQUEST)
                await trio.sleep(0.2)
            return
        raise Violation(f"{' and '.join(map(str, behind))} did not reach revision {due}")
