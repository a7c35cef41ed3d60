"""The faults injected into a simulated cluster: crashes, partitions, lossy networks and failing disks."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from tests.sim.node import Node

if TYPE_CHECKING:
    from tests.sim.world import World


class Accidents:
    """Injects random faults one after another. The plan selects the kinds by name."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._dice = world.fork("accidents")
        self._kinds = {
            "crash": self._crash_one,
            "crash the leader": self._crash_leader,
            "crash several": self._crash_several,
            "crash at work": self._crash_at_work,
            "crash in a start": self._crash_in_start,
            "restart": self._restart,
            "isolate the leader": self._isolate_leader,
            "isolate one": self._isolate_one,
            "split": self._split,
            "one-way": self._one_way,
            "flapping link": self._flapping_link,
            "leader refuses all": self._leader_refuses_all,
            "bad weather": self._bad_weather,
            "slow disk": self._slow_disk,
            "stalled disk": self._stalled_disk,
            "failed sync": self._failed_sync,
            "full disk": self._full_disk,
            "transfer": self._transfer,
            "stalled links": self._stalled_links,
            "rolling restart": self._rolling_restart,
        }

    async def run(self, seconds: float) -> None:
        """Inject the plan's faults for `seconds`."""
        plan, dice = self._world.plan, self._dice
        names, weights = list(plan.accidents), list(plan.accidents.values())
        with trio.move_on_after(seconds):
            while True:
                await trio.sleep(dice.expovariate(1 / plan.seconds_between_accidents))
                (name,) = dice.choices(names, weights)
                self._world.trace.note("accident", name)
                await self._kinds[name]()

    def end(self) -> None:
        """Repair all faults, so that the members that are down can restart."""
        world = self._world
        world.network.heal()
        self.set_weather()
        for node in world.nodes.values():
            disk = node.disk
            disk.slowness, disk.stalled_until = 1.0, 0.0
            disk.files.before_change, disk.files.failing_syncs, disk.files.is_full = None, 0, False

    def set_weather(self) -> None:
        """Reset the network's loss, duplication, reordering and delay to the plan's values."""
        network, plan = self._world.network, self._world.plan
        network.loss, network.duplication, network.disorder = plan.loss, plan.duplication, plan.disorder
        network.delay_seconds = plan.delay_seconds

    # --- Crashes ------------------------------------------------------------------------------------------------

    def _up(self) -> list[Node]:
        return [life.node for life in self._world.lives]

    async def _crash(self, nodes: list[Node]) -> None:
        """Crash `nodes` together, about half of them by a power failure."""
        with trio.CancelScope(shield=True):
            for node in nodes:
                await node.crash(is_power_cut=self._dice.random() < 0.5)

    async def _crash_one(self) -> None:
        if up := self._up():
            await self._crash([self._dice.choice(up)])

    async def _crash_leader(self) -> None:
        if (leader := self._world.leader) is not None:
            await self._crash([leader.node])

    async def _crash_several(self) -> None:
        if up := self._up():
            await self._crash(self._dice.sample(up, self._dice.randint(1, len(up))))

    async def _crash_at_work(self) -> None:
        """Crash a member between two of its file operations."""
        if up := self._up():
            self._dice.choice(up).crash_at_change(self._dice.randrange(30), self._dice.random() < 0.5)

    async def _crash_in_start(self) -> None:
        """Crash a member, and crash it again during its restart."""
        if up := self._up():
            node = self._dice.choice(up)
            await self._crash([node])
            node.crash_at_change(self._dice.choice((5, 20, 60)), self._dice.random() < 0.5)

    async def _restart(self) -> None:
        if up := self._up():
            node = self._dice.choice(up)
            with trio.CancelScope(shield=True):
                await node.stop()

    async def _rolling_restart(self) -> None:
        """Restart all members in turn over slow links, each once the previous one has found the leader."""
        self._world.network.delay_seconds = self._dice.choice((0.005, 0.02))
        for node in self._up():
            with trio.CancelScope(shield=True):
                await node.stop()
            with trio.move_on_after(3.0):
                while node.life is None or not node.life.member.replica.has_leader:  # noqa: ASYNC110 - simulated clock
                    await trio.sleep(0.05)
        self.set_weather()

    # --- The network --------------------------------------------------------------------------------------------

    def _cut_between(self, ones: list[Node], others: list[Node], is_one_way: bool = False) -> None:
        network = self._world.network
        self._world.trace.note("partition")
        for one in ones:
            for other in others:
                network.cut(one.member_id, other.member_id)
                if not is_one_way:
                    network.cut(other.member_id, one.member_id)
        network.later(self._dice.choice((0.3, 1.0, 3.0)), network.heal)

    async def _isolate_leader(self) -> None:
        if (leader := self._world.leader) is not None:
            self._cut_between([leader.node], [node for node in self._world.nodes.values() if node is not leader.node])

    async def _isolate_one(self) -> None:
        nodes = list(self._world.nodes.values())
        one = self._dice.choice(nodes)
        self._cut_between([one], [node for node in nodes if node is not one])

    async def _split(self) -> None:
        nodes = list(self._world.nodes.values())
        if len(nodes) < 2:
            return
        self._dice.shuffle(nodes)
        at = self._dice.randrange(1, len(nodes))
        self._cut_between(nodes[:at], nodes[at:])

    async def _one_way(self) -> None:
        nodes = list(self._world.nodes.values())
        if len(nodes) > 1:
            one, other = self._dice.sample(nodes, 2)
            self._cut_between([one], [other], is_one_way=True)

    async def _flapping_link(self) -> None:
        """Repeatedly break the link between the leader and one follower, to which it looks like a crash each time."""
        leader = self._world.leader
        others = [life.node.member_id for life in self._world.lives if life is not leader]
        if leader is None or not others:
            return
        network, ends = self._world.network, (leader.node.member_id, self._dice.choice(others))
        for _ in range(self._dice.randint(1, 6)):
            self._world.trace.note("flap")
            for one, other in (ends, ends[::-1]):
                network.cut(one, other)
                network.report_down(one, other)
            await trio.sleep(self._dice.choice((0.01, 0.05, 0.3)))
            for one, other in (ends, ends[::-1]):
                network.restore(one, other)
            await trio.sleep(self._dice.choice((0.01, 0.15)))

    async def _leader_refuses_all(self) -> None:
        """Isolate a live leader with a firewall that rejects connections, so that it is replaced while it serves."""
        if (leader := self._world.leader) is not None:
            self._world.network.process_exited(leader.node.member_id)
            await self._isolate_leader()

    async def _stalled_links(self) -> None:
        """Isolate the leader without losing messages, so that they arrive after it has been replaced."""
        if (leader := self._world.leader) is None:
            return
        network, leader_id, seconds = self._world.network, leader.node.member_id, self._dice.choice((0.3, 1.5, 2.5))
        for node in self._world.nodes.values():
            for link in ((leader_id, node.member_id), (node.member_id, leader_id)):
                network.stall(*link, seconds + self._dice.uniform(0.0, 0.3))
        await trio.sleep(seconds)

    async def _bad_weather(self) -> None:
        network, dice = self._world.network, self._dice
        network.loss = dice.choice((0.0, 0.1, 0.3))
        network.duplication = dice.choice((0.0, 0.2))
        network.disorder = dice.choice((0.0, 0.3, 1.0))
        network.delay_seconds = dice.choice((0.001, 0.03, 0.15))
        network.later(dice.choice((0.5, 2.0)), self.set_weather)

    # --- Machines -----------------------------------------------------------------------------------------------

    async def _slow_disk(self) -> None:
        disk = self._dice.choice(list(self._world.nodes.values())).disk
        disk.slowness = 20.0

        def recover() -> None:
            disk.slowness = 1.0

        self._world.network.later(self._dice.choice((0.5, 2.0)), recover)

    async def _stalled_disk(self) -> None:
        disk = self._dice.choice(list(self._world.nodes.values())).disk
        disk.stalled_until = trio.current_time() + self._dice.choice((0.05, 0.5, 2.0, 5.0))

    async def _failed_sync(self) -> None:
        """Fail a sync. The member exits, and the unsynced data stays readable until a power failure."""
        if up := self._up():
            node = self._dice.choice(up)
            node.disk.files.failing_syncs = 1
            if self._dice.random() < 0.7:
                seconds = self._dice.choice((0.3, 1.0))
                self._world.network.later(seconds, lambda: node.crash_at_change(0, is_power_cut=True))

    async def _full_disk(self) -> None:
        disk = self._dice.choice(list(self._world.nodes.values())).disk
        disk.files.is_full, disk.files.has_quota = True, self._dice.random() < 0.5
        self._world.trace.note("full disk")

        def make_room() -> None:
            disk.files.is_full = False

        self._world.network.later(self._dice.choice((0.5, 2.0)), make_room)

    async def _transfer(self) -> None:
        if (leader := self._world.leader) is not None:
            others = [life for life in self._world.lives if life is not leader]
            if others:
                leader.member.replica.transfer_leadership(self._dice.choice(others).node.member_id)
