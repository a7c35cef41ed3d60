"""The machines, the network and the invariants of one run."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count

from dualmode.member.unattended.decision import Decision
from dualmode.member.unattended.reports import Report, State, Survey
from dualmode.peer.member import Member
from dualmode.raft import Entry, Message, RaftError
from tests.sim.unattended.process import Process
from tests.sim.unattended.volume import Volume

Decide = Callable[[Report, Survey], Decision]

MACHINES = 7
ROUND_SECONDS = 1.0
#: A message and its consequences travel this many hops per round.
_HOPS = 3


class ViolationError(Exception):
    """An invariant does not hold."""


@dataclass
class Machine:
    """A pod's place: its name and volume outlive its processes."""

    name: str
    size: int
    volume: Volume | None = None
    process: Process | None = None
    #: Machines on different sides of a partition cannot reach each other.
    side: int = 0
    #: The names that this machine's DNS omits.
    hidden: frozenset[str] = frozenset()
    copies: list[Volume] = field(default_factory=list)

    @property
    def has_data(self) -> bool:
        return self.volume is not None and bool(self.volume.entries)


class World:
    """The complete state of one run."""

    def __init__(self, seed: int, decide: Decide) -> None:
        self.rng = random.Random(seed)
        self.decide = decide
        self.now = 0.0
        self.next_id = count(1).__next__
        #: The number of machines that should run.
        self.size = self.rng.choice((3, 3, 3, 5))
        self.machines = {f"m{number}": Machine(f"m{number}", self.size) for number in range(MACHINES)}
        self._has_changing_addresses = self.rng.random() < 0.4
        self.loss = self.rng.choice((0.0, 0.0, 0.05))
        #: The processes that take part in Raft, by member ID.
        self.running: dict[int, Process] = {}
        self._in_flight: list[tuple[Machine, Message]] = []
        self._requests: list[tuple[Process, Iterator[None]]] = []
        self._committed: dict[tuple[int, int], Entry] = {}
        #: The cluster that has acknowledged writes, and the last of them.
        self.acknowledged: tuple[int, Entry] | None = None
        self._newest_members = (0, 0)
        self.members: Sequence[Member] = ()
        self.trace: list[str] = []
        self.counts = Counter[str]()

    @property
    def wanted(self) -> list[Machine]:
        return list(self.machines.values())[: self.size]

    def note(self, event: str, detail: object = "") -> None:
        self.counts[event] += 1
        self.trace.append(f"{self.now:g}: {event} {detail}")

    def start(self, machine: Machine) -> None:
        host = machine.name
        if self._has_changing_addresses:
            taken = {one.process.empty.peer_urls for one in self.machines.values() if one.process}
            host = self.rng.choice([f"a{n}" for n in range(12) if (f"http://a{n}:2380",) not in taken])
        self.note("launch", f"{machine.name} size {machine.size} at {host}")
        machine.process = Process(self, machine, machine.size, f"http://{host}:2380")

    def stop(self, machine: Machine) -> None:
        self.running = {one: process for one, process in self.running.items() if process is not machine.process}
        machine.process = None

    def can_reach(self, source: Machine, target: Machine) -> bool:
        return source.side == target.side

    def addresses_known_to(self, source: Machine, own: Report) -> list[Machine]:
        """Return the machines in the source's DNS, which omits stopped pods, and those in its member list."""
        names = {member.name for member in own.members}
        return [
            machine
            for machine in self.machines.values()
            if machine is not source
            and (machine.name in names or (machine.process is not None and machine.name not in source.hidden))
        ]

    def spawn(self, process: Process, steps: Iterator[None]) -> None:
        self._requests.append((process, steps))

    def advance(self) -> None:
        """Run one round."""
        self.now += ROUND_SECONDS
        for machine in self.machines.values():
            if machine.process is not None and self.rng.random() < 0.9:
                next(machine.process.steps)
        self._requests = [
            (process, steps)
            for process, steps in self._requests
            if process.machine.process is process and next(steps, True) is None
        ]
        for process in self.running.values():
            self._tick(process)
        busy = list(self.running.values())
        for _ in range(_HOPS):
            self._in_flight += [(process.machine, message) for process in busy for message in process.flush()]
            busy = self._deliver()

    def _tick(self, process: Process) -> None:
        node = process.node
        assert node is not None
        node.tick()
        if node.leader != node.id:
            return
        process.is_serving = process.is_serving or len(process.membership.conf_state().voters) > 1
        if process.is_serving and self.rng.random() < 0.3:
            try:
                node.propose(b"write %d" % self.next_id())
            except RaftError:
                return

    def _deliver(self) -> list[Process]:
        messages, self._in_flight = self._in_flight, []
        receivers: dict[Process, None] = {}
        for source, message in messages:
            target = self.running.get(message.to)
            if target is None or not self.can_reach(source, target.machine):
                continue
            chance = self.rng.random()
            if chance < self.loss:
                self._in_flight += [(source, message)] * (chance < self.loss / 2)
            else:
                target.receive(message)
                receivers[target] = None
        return list(receivers)

    def on_founding(self, founder: Process) -> None:
        self.note("found", founder.machine.name)
        for machine in self.machines.values():
            if machine.has_data:
                raise ViolationError(f"two clusters: {founder.machine.name} founds one while {machine.name} has data")

    def on_abandoned(self, process: Process, state: State, reason: str) -> None:
        self.note(f"abandon {state}", f"{process.machine.name}: {reason}")
        self.running = {one: other for one, other in self.running.items() if other is not process}
        volume = process.machine.volume
        if state is State.DAMAGED and volume is not None and not volume.is_copy:
            raise ViolationError(f"lost write: the intact {process.machine.name} contradicts its cluster: {reason}")

    def on_members(self, cluster_id: int, index: int, members: Sequence[Member]) -> None:
        if (cluster_id, index) > self._newest_members:
            self._newest_members, self.members = (cluster_id, index), members
            self.note("members", [f"{one.name}={one.id}{'L' * one.is_learner}" for one in members])

    def on_applied(self, process: Process, cluster_id: int, entry: Entry) -> None:
        is_new = (cluster_id, entry.index) not in self._committed
        first = self._committed.setdefault((cluster_id, entry.index), entry)
        if (first.term, first.data) != (entry.term, entry.data):
            raise ViolationError(f"lost write: {process.machine.name} applies {entry} in place of {first}")
        if is_new and entry.data.startswith(b"write"):
            if self.acknowledged is not None and self.acknowledged[0] != cluster_id:
                raise ViolationError(f"two clusters: {cluster_id} and {self.acknowledged[0]} acknowledge writes")
            self.acknowledged = cluster_id, entry
            self.counts["acknowledged"] += 1
