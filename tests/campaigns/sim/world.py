"""The machines, the network and the ledger of one run."""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from dualmode.member.directory.open_member import Bootstrap
from tests.campaigns.sim.disk import Disk
from tests.campaigns.sim.ledger import Ledger
from tests.campaigns.sim.loop import Clock
from tests.campaigns.sim.network import Network
from tests.campaigns.sim.node import MemberProcess, Node, bootstrap_id
from tests.campaigns.sim.plan import Plan
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.trace import Trace

#: The prefix of locks and elections, whose keys the members write on behalf of clients.
QUEUES = b"q/"
_DOWN_SECONDS = (0.01, 0.1, 0.3, 1.0)


class World:
    """The complete state of one run."""

    def __init__(self, plan: Plan, clock: Clock, directory: Path, trace: Trace) -> None:
        self.plan = plan
        self.trace = trace
        self.rng = random.Random(f"world {plan.seed}")
        minimum_ttl_seconds = math.ceil(1.5 * plan.election_seconds)
        self.oracle = Oracle(trace, minimum_ttl_seconds=minimum_ttl_seconds, unrecorded_prefixes=(QUEUES,))
        self.nodes: dict[str, Node] = {}
        self.ledger = Ledger(trace, self.oracle, self.nodes, self._note_moment)
        self.network = Network(clock, self.fork("network"), trace, self.ledger.on_sent, self._note_moment)
        #: Ends the run with an error, from anywhere.
        self.fail = clock.fail
        #: Called with one of `moments.MOMENTS` and the machine whose member has reached it.
        self.on_moment: list[Callable[[str, Node], None]] = []
        #: Called with a machine before each change to its files.
        self.on_file_change: list[Callable[[Node], None]] = []
        #: A real directory, because snapshots in transit are memory-mapped.
        self._directory = directory
        #: Owns the tasks that last for the whole run.
        self.nursery: trio.Nursery
        #: Set when the faults have ended, which tells the clients to finish.
        self.is_over = trio.Event()
        members = {f"m{number}": (f"http://m{number}:2380",) for number in range(plan.members)}
        for name in members:
            bootstrap = Bootstrap(name, members, "simulation")
            self.add_node(name, bootstrap, bootstrap_id(name, bootstrap))
        self.network.etcd_ids = {node.member_id for node in list(self.nodes.values())[: plan.etcd_members]}

    def fork(self, name: str) -> random.Random:
        """Return an independent random generator, so that one component's draws do not affect another's."""
        return random.Random(f"{self.plan.seed} {name}")

    def add_node(self, name: str, bootstrap: Bootstrap, member_id: int) -> Node:
        """Add a machine without starting it."""
        plan, rng = self.plan, self.fork(f"node {name}")
        disk = Disk(name, self.fork(f"disk {name}"), plan.slow_syncs, plan.sync_seconds, plan.step_seconds)
        node = Node(
            name,
            bootstrap,
            member_id,
            disk,
            self._directory / name,
            rng,
            plan=plan,
            network=self.network,
            trace=self.trace,
            observer=self.ledger,
        )
        node.on_ended = self._start_again
        disk.files.on_change = partial(self._note_file_change, node)
        self.nodes[name] = node
        return node

    def _note_moment(self, moment: str, member_id: int) -> None:
        node = next(node for node in self.nodes.values() if node.member_id == member_id)
        for observe in self.on_moment:
            observe(moment, node)

    def _note_file_change(self, node: Node) -> None:
        for observe in self.on_file_change:
            observe(node)

    @property
    def processes(self) -> list[MemberProcess]:
        """The running members, in a fixed order."""
        return [node.process for node in self.nodes.values() if node.process is not None and node.process.is_alive]

    @property
    def leader(self) -> MemberProcess | None:
        """The member that considers itself the leader in the highest term."""
        leading = [process for process in self.processes if process.member.replica.is_leader]
        return max(leading, key=lambda process: process.member.replica.node.term, default=None)

    async def any_voter(self, rng: random.Random) -> MemberProcess:
        """Wait for a running voter and return it. In some runs, clients mostly avoid those that are cut off."""
        while not (voters := [one for one in self.processes if not one.member.replica.is_learner]):  # noqa: ASYNC110 - the clock is simulated
            await trio.sleep(0.05)
        if rng.random() < self.plan.avoids_partitions and (leader := self.leader) is not None:
            connected_since, leader_id = self.network.connected_since, leader.node.member_id
            voters = [one for one in voters if connected_since(one.node.member_id, leader_id) is not None] or voters
        return rng.choice(voters)

    def _start_again(self, node: Node) -> None:
        """Restart a member after a random delay, as a service manager would."""
        self.network.later(self.rng.choice(_DOWN_SECONDS), lambda: self.start(node))

    def start(self, node: Node) -> None:
        """Start a member on `node`, unless one is running or it has been removed."""
        if not node.is_up and not node.is_removed:
            node.start(self.nursery)
