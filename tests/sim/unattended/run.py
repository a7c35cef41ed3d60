"""One run: random events, and then a recovery in which the cluster must become healthy unless it has no quorum."""

from __future__ import annotations

from collections.abc import Sequence

from dualmode.member.state.cluster.membership import Membership
from dualmode.member.unattended.decision import decide
from dualmode.peer.member import Member
from tests.sim.unattended.world import Decide, Machine, ViolationError, World

FAULT_ROUNDS = 220
RECOVERY_ROUNDS = 400
_NEXT_SIZES = {3: (5, 5, 7), 5: (3, 3, 7), 7: (5,)}


def is_healthy(world: World) -> bool:
    """Return whether exactly the wanted machines are voters, at their current addresses and with the last write."""
    if world.acknowledged is None or len(world.members) != world.size:
        return False
    for member in world.members:
        process = world.running.get(member.id)
        if process is None or process.node is None or member.is_learner or process.machine not in world.wanted:
            return False
        if process.empty.size != world.size or process.empty.peer_urls != member.peer_urls or not process.node.leader:
            return False
        if process.node.applied < world.acknowledged[1].index or process.membership.members() != world.members:
            return False
    return True


class Events:
    """The events that an operator, Kubernetes and failures cause.

    No protocol survives the loss of every copy of a write, or knows of data that it cannot see. So between two healthy
    moments, an older copy is restored only once, with at most a minority of volumes lost in all, and not while the size
    changes. The first three volumes are all deleted only together with all others.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._lost = 0
        self._has_rolled_back = False
        self._has_resized = False
        self._weights = {
            self._crash: 5,
            self._crash_all: 1,
            self._partition: 4,
            self._heal: 4,
            self._change_dns: 2,
            self._copy: 5,
            self._roll_back: 5,
            self._forget_last_writes: 3,
            self._lose_volume: 1.5,
            self._lose_two_volumes: 0.1,
            self._lose_everything: 0.2,
            self._resize: 1,
        }

    def inject(self) -> None:
        world, rng = self._world, self._world.rng
        if (self._lost or self._has_resized) and is_healthy(world):
            self._lost, self._has_rolled_back, self._has_resized = 0, False, False
        if rng.random() < 0.15:
            [event] = rng.choices(list(self._weights), list(self._weights.values()))
            machine = rng.choice(world.wanted)
            if event(machine) is not False:
                world.note(event.__name__.strip("_"), machine.name)

    def restart_pods(self) -> None:
        """Start the machines that are down, and move on with a rolling restart."""
        world = self._world
        for machine in world.wanted:
            if machine.process is None and world.rng.random() < 0.25:
                world.start(machine)
            elif machine.size != world.size and world.rng.random() < 0.05:
                world.stop(machine)
                machine.size = world.size

    def repair_all(self) -> None:
        self._world.loss = 0.0
        for machine in self._world.machines.values():
            machine.side, machine.hidden = 0, frozenset()

    def _crash(self, machine: Machine) -> None:
        self._world.stop(machine)

    def _crash_all(self, _: Machine) -> None:
        for machine in self._world.machines.values():
            self._world.stop(machine)

    def _partition(self, _: Machine) -> None:
        for machine in self._world.machines.values():
            machine.side = self._world.rng.randrange(2)
        self._world.note("sides", [machine.side for machine in self._world.wanted])

    def _heal(self, _: Machine) -> None:
        for machine in self._world.machines.values():
            machine.side, machine.hidden = 0, frozenset()

    def _change_dns(self, _: Machine) -> None:
        machines = self._world.machines
        for machine in machines.values():
            machine.hidden = frozenset(name for name in machines if self._world.rng.random() < 0.4)

    def _copy(self, _: Machine) -> None:
        for machine in self._world.wanted:
            if machine.volume is not None:
                machine.copies.append(machine.volume.copy())

    def _may_lose_more(self) -> bool:
        voters = sum(not member.is_learner for member in self._world.members)
        return self._lost < (min(voters, self._world.size) - 1) // 2

    def _roll_back(self, machine: Machine) -> bool:
        if self._has_rolled_back or self._has_resized or not machine.copies or not self._may_lose_more():
            return False
        self._lost, self._has_rolled_back = self._lost + 1, True
        self._world.stop(machine)
        machine.volume = self._world.rng.choice((machine.copies[-1], *machine.copies)).copy()
        if self._world.rng.random() < 0.5:  # The member that knows best may fail too, and the partition may move.
            self._partition(machine)
        return True

    def _forget_last_writes(self, machine: Machine) -> bool:
        """Cut the power soon after a partition, and lose one disk's writes since then, before a peer records them."""
        if machine.volume is None or self._has_rolled_back or self._has_resized or not self._may_lose_more():
            return False
        machine.copies = [machine.volume.copy()]
        self._partition(machine)
        for _ in range(3):
            self._world.advance()
        self._crash_all(machine)
        self._heal(machine)
        return self._roll_back(machine)

    def _lose_volume(self, machine: Machine) -> bool:
        others = [one for one in list(self._world.machines.values())[:3] if one is not machine and one.has_data]
        if machine.volume is None or not others or (self._has_rolled_back and not self._may_lose_more()):
            return False
        self._lost += 1
        self._world.stop(machine)
        if self._world.rng.random() < 0.5:
            machine.volume.is_damaged = True
        else:
            machine.volume = None
        return True

    def _lose_two_volumes(self, _: Machine) -> bool:
        return sum(self._lose_volume(machine) for machine in self._world.rng.sample(self._world.wanted, 2)) > 0

    def _lose_everything(self, _: Machine) -> None:
        for machine in self._world.machines.values():
            self._world.stop(machine)
            machine.volume, machine.copies = None, []
        self._world.acknowledged, self._world.members = None, ()

    def _resize(self, _: Machine) -> bool:
        world = self._world
        if self._has_rolled_back:
            return False
        before, world.size, self._has_resized = world.size, world.rng.choice(_NEXT_SIZES[world.size]), True
        world.note("grow" if world.size > before else "shrink", world.size)
        for machine in list(world.machines.values())[min(before, world.size) :]:
            world.stop(machine)
            machine.size = world.size
        return True


def _has_lost_quorum(world: World) -> bool:
    """Return whether the newest member list, or the one that some member still has, lacks an intact majority."""
    volumes = [machine.volume for machine in world.wanted if machine.volume and not machine.volume.is_damaged]
    intact = {volume.member_id for volume in volumes}

    def lacks_majority(members: Sequence[Member]) -> bool:
        voters = [member.id for member in members if not member.is_learner]
        return bool(voters) and len(intact.intersection(voters)) <= len(voters) // 2

    newest = max(volumes, key=lambda volume: volume.applied_index, default=None)
    return lacks_majority(world.members) or (newest is not None and lacks_majority(Membership(newest).members()))


def run(seed: int, decision: Decide = decide) -> World:
    """Run one seed and return its world. Raises `ViolationError`, with the events as a note."""
    world = World(seed, decision)
    events = Events(world)
    try:
        for _ in range(FAULT_ROUNDS):
            events.inject()
            events.restart_pods()
            world.advance()
        events.repair_all()
        for number in range(RECOVERY_ROUNDS):
            events.restart_pods()
            world.advance()
            if is_healthy(world):
                world.note("healthy")
                return world
            if number % 40 == 39 and _has_lost_quorum(world):
                world.note("quorum lost")
                return world
        raise ViolationError("no recovery: the cluster has a quorum, but does not become healthy")
    except ViolationError as error:
        error.add_note("\n".join((f"seed {seed}", *world.trace)))
        raise
