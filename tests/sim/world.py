"""The machines, the network and the ledger of one run."""

from __future__ import annotations

import math
import random
from pathlib import Path

import trio

from dualmode.member.replica.open_member import Bootstrap
from tests.sim.disk import Disk
from tests.sim.ledger import Ledger
from tests.sim.loop import Clock
from tests.sim.network import Network
from tests.sim.node import MemberProcess, Node, bootstrap_id
from tests.sim.plan import Plan
from tests.sim.reference.oracle import Oracle
from tests.sim.trace import Trace

#: The prefix of locks and elections, whose keys the members write on behalf of clients.
QUEUES = b"q/"
_DOWN_SECONDS = (0.01, 0.1, 0.3, 1.0)


class World:
    """The complete state of one run."""

    def __init__(self, plan: Plan, clock: Clock, directory: Path, trace: Trace) -> None:
        self.plan = plan
        self.trace = trace
        self.rng = random.Random(f"world {plan.seed}")
        minimum_ttl_seconds = math.ceil(1.5 * plan.election_ticks / 10)
        self.oracle = Oracle(trace, minimum_ttl_seconds=minimum_ttl_seconds, unrecorded_prefixes=(QUEUES,))
        self.ledger = Ledger(trace, self.oracle)
        self.network = Network(clock, self.fork("network"), trace, self.ledger.on_sent)
        self.nodes: dict[str, Node] = {}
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
        self.nodes[name] = node
        return node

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
        """Wait for a running voter and return it."""
        while not (voters := [one for one in self.processes if not one.member.replica.is_learner]):  # noqa: ASYNC110 - the clock is simulated
            await trio.sleep(0.05)
        return rng.choice(voters)

    def _start_again(self, node: Node) -> None:
        """Restart a member after a random delay, as a service manager would."""
        self.network.later(self.rng.choice(_DOWN_SECONDS), lambda: self.start(node))

    def start(self, node: Node) -> None:
        """Start a member on `node`, unless one is running or it has been removed."""
        if not node.is_up and not node.is_removed:
            node.start(self.nursery)
