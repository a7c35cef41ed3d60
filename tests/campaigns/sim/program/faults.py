"""Failures of machines, disks and the network. None of them loses synced data.

Some strike at random times. Others aim at a moment: a server logs when it does something rare, such as voting,
installing a snapshot or starting a repair, so a message that is new in this run may trigger a fault. So may a
paused entry. In some runs further faults follow, at the messages of the recovery.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable
from itertools import product
from typing import Final

from tests.campaigns.sim.program.cut_offs import healthy_members
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.system.network import Endpoint
from tests.campaigns.sim.program.world import Machine, World

_AIMED: Final = ("kill", "power_cut", "crash_at_file_operation", "crash_at_file_operation", "isolate", "pause", "stop")
#: A message counts as new this many times.
_NEW_TIMES: Final = 2
#: The probability that a message triggers the next fault of a chain.
_CHAIN_PROBABILITY: Final = 0.1
_CLIENT_PORT: Final = 2379
_PEER_PORT: Final = 2380
_VARIABLE_PARTS: Final = re.compile(r"\w*\d\w*")


class Faults:
    """Injects the plan's faults between `begin` and `end`. Each fault is a method that takes its victim."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.plan.fork("faults")
        self._is_active = False
        self._logged: Counter[str] = Counter()
        #: The faults that the current chain has left.
        self._chained_faults = 0
        self._link_faults = world.network.blocked_until, world.network.undialable_until
        if world.plan.faults:
            self._schedule()

    def begin(self) -> None:
        self._is_active, self._world.on_log = True, self._aim
        self._world.on_paused_entry = lambda _: self._aim("paused entry")

    def end(self) -> None:
        """Inject no further faults, and make the current ones last until they are repaired."""
        self._is_active = False
        for machine in self._world.servers:
            for owner, name in ((machine, "down_until"), (machine, "paused_until"), (machine.volume, "stalled_until")):
                if getattr(owner, name) > KERNEL.now:
                    setattr(owner, name, math.inf)
        for blocked in self._link_faults:
            blocked.update({link: math.inf for link, until in blocked.items() if until > KERNEL.now})

    def repair(self, machines: Iterable[Machine]) -> None:
        """End the faults of these machines and of the links among them."""
        machines = list(machines)
        for machine in machines:
            machine.repair()
        for blocked, source, target in product(self._link_faults, machines, machines):
            blocked.pop((source.name, target.name), None)

    def repair_all(self) -> None:
        world = self._world
        self.repair(world.all_members + world.servers)
        for blocked in self._link_faults:
            blocked.clear()
        world.disturb()

    def move_unnoticed(self, victim: Machine) -> None:
        """Give a stopped member a new address. Its peers' DNS caches keep the old one until they are repaired."""
        for machine in self._world.members:
            if machine is not victim:
                machine.host.dns_cache[victim.name] = [victim.host.address], math.inf
        victim.host.change_address()

    def isolate(self, victim: Machine) -> None:
        """Cut a member off until it is repaired."""
        self._isolate(victim, math.inf)

    def separate(self, one: Machine, other: Machine) -> None:
        """Block the path between two machines until they are repaired."""
        self._separate([one.name], [other.name], math.inf)

    def _schedule(self) -> None:
        def strike() -> None:
            self._schedule()
            world = self._world
            if self._is_active and (victims := self._possible_victims()):
                self._inject(self._rng.choice(world.plan.faults), self._rng.choice(victims))

        KERNEL.after(self._rng.expovariate(1 / self._world.plan.seconds_between_faults), strike)

    def _possible_victims(self) -> list[Machine]:
        world = self._world
        if not world.plan.spares_quorum:
            return world.members if world.plan.spares_proxy else world.servers
        healthy = healthy_members(world)
        if 2 * (len(healthy) - 1) <= world.size:
            return []
        if current := [one for one in healthy if one.url == world.proxy.current_endpoint]:
            return current
        addresses = {endpoint.remote for endpoint in world.proxy.host.endpoints}
        return [one for one in healthy if (one.host.address, _CLIENT_PORT) in addresses] or healthy

    def _aim(self, message: str) -> None:
        rng, servers = self._rng, self._world.servers
        self._logged[kind := _VARIABLE_PARTS.sub("", message)] += 1
        if not self._is_active:
            return
        if self._chained_faults and rng.random() < _CHAIN_PROBABILITY:
            self._chained_faults -= 1
            self._world.trace.note("chained fault")
        elif self._logged[kind] <= _NEW_TIMES and rng.random() < self._world.plan.aimed_faults:
            self._chained_faults = self._world.plan.chained_faults
        else:
            return
        own = [one for one in servers if one.process is KERNEL.running.process]
        fault, victim = rng.choice(_AIMED), rng.choice(own if own and rng.random() < 0.7 else servers)
        self._world.trace.note("aimed fault", f"{fault} {victim.name}")
        # The process continues until its next system call that waits, or a little longer.
        KERNEL.after(rng.choice((0, 0, 0.002, 0.02)), lambda: self._is_active and self._inject(fault, victim))

    def _inject(self, fault: str, victim: Machine) -> None:
        seconds = self._rng.choice(self._world.plan.fault_durations_seconds)
        self._world.trace.note("fault", f"{fault} {victim.name} for {seconds:g} s")
        self._world.disturb(seconds)
        getattr(self, f"_{fault}")(victim, KERNEL.now + seconds)

    # --- Machines -----------------------------------------------------------------------------------------------

    def _kill(self, victim: Machine, until: float) -> None:
        victim.crash(is_power_cut=False)
        victim.down_until = until

    def _power_cut(self, victim: Machine, until: float) -> None:
        victim.crash(is_power_cut=True)
        victim.down_until = until

    def _stop(self, victim: Machine, until: float) -> None:
        victim.terminate()
        victim.down_until = until

    def _crash_at_file_operation(self, victim: Machine, _: float) -> None:
        remaining, is_power_cut = int(self._rng.expovariate(1 / 6)), self._rng.random() < 0.6

        def count_down() -> None:
            nonlocal remaining
            if self._is_active and KERNEL.running.process is victim.process and (remaining := remaining - 1) < 0:
                victim.crash(is_power_cut)

        victim.volume.files.before_change = count_down

    def _crash_all(self, _: Machine, __: float) -> None:
        for machine in self._world.members:
            machine.crash(is_power_cut=True)

    def _reschedule(self, victim: Machine, until: float) -> None:
        """Move the pod to another node, where it gets a new address."""
        if victim.process is not None:
            self._power_cut(victim, until)
            victim.host.change_address()
            victim.host.dns_cache.clear()
            self._world.disturb(self._world.plan.dns_cache_seconds)

    def _pause(self, victim: Machine, until: float) -> None:
        if victim.process is not None:
            victim.process.stop()
            victim.paused_until = until

    def _pause_application(self, _: Machine, until: float) -> None:
        if self._world.applications:
            process = self._rng.choice(self._world.applications)
            process.stop()
            KERNEL.after(until - KERNEL.now, process.resume)

    def _set_date(self, victim: Machine, _: float) -> None:
        victim.host.date_offset_seconds = self._rng.uniform(-3600, 3600)

    # --- Disks --------------------------------------------------------------------------------------------------

    def _stall_disk(self, victim: Machine, until: float) -> None:
        victim.volume.stalled_until = until

    def _fail_sync(self, victim: Machine, _: float) -> None:
        victim.volume.files.failing_syncs = 1

    # --- The network --------------------------------------------------------------------------------------------

    def _hosts(self) -> list[str]:
        return [one.name for one in self._world.servers] + [one.host.name for one in self._world.applications]

    def _block(self, sources: Iterable[str], targets: Iterable[str], until: float) -> None:
        blocked = self._world.network.blocked_until
        for link in product(sources, targets):
            if link[0] != link[1]:
                blocked[link] = max(until, blocked.get(link, 0))

    def _separate(self, side: list[str], other: list[str], until: float) -> None:
        self._block(side, other, until)
        self._block(other, side, until)

    def _isolate(self, victim: Machine, until: float) -> None:
        others = self._hosts() if self._rng.random() < 0.5 else [one.name for one in self._world.members]
        self._separate([victim.name], others, until)

    def _cut_from_peers(self, victim: Machine, until: float) -> None:
        self._separate([victim.name], [one.name for one in self._world.members], until)

    def _isolate_application(self, _: Machine, until: float) -> None:
        self._separate([self._rng.choice(self._world.applications).host.name], self._hosts(), until)

    def _block_upstream(self, victim: Machine, until: float) -> None:
        self._block(*self._rng.sample(([victim.name], ["proxy"]), 2), until)

    def _partition(self, _: Machine, until: float) -> None:
        side = [name for name in self._hosts() if self._rng.random() < 0.5]
        self._separate(side, [name for name in self._hosts() if name not in side], until)

    def _block_link(self, victim: Machine, until: float) -> None:
        ends = [victim.name], [self._rng.choice(self._hosts())]
        self._block(*self._rng.sample(ends, 2), until)

    def _block_dials(self, victim: Machine, until: float) -> None:
        """Let the victim and its peers connect in only one direction, as a firewall does."""
        peers = [one for one in self._world.members if one is not victim]
        for source, target in product(*self._rng.sample(([victim], peers), 2)):
            self._world.network.undialable_until[source.name, target.name] = until
            for endpoint in list(source.host.endpoints):
                if endpoint.remote == (target.host.address, _PEER_PORT):
                    endpoint.reset()

    def _reset_connections(self, victim: Machine, _: float) -> None:
        for endpoint in list(victim.host.endpoints):
            if self._rng.random() < 0.5:
                endpoint.reset()

    def _reset_in_flight(self, _: Machine, __: float) -> None:
        """Reset the connection of one of the next requests of the proxy or an application, before its response."""
        world, rng = self._world, self._rng
        if not (callers := [world.proxy] if world.plan.spares_proxy else world.applications):
            return
        host, remaining = rng.choice(callers).host, rng.randrange(4)

        def count_down(endpoint: Endpoint) -> None:
            nonlocal remaining
            if not self._is_active or endpoint.remote[1] != _CLIENT_PORT or (remaining := remaining - 1) >= 0:
                return
            host.on_send = lambda _: None
            delay_seconds = rng.uniform(0, 2 * world.plan.latency_seconds)
            world.disturb(delay_seconds)
            KERNEL.after(delay_seconds, endpoint.reset)

        host.on_send = count_down

    def _lose_dns(self, victim: Machine, until: float) -> None:
        victim.host.no_dns_until = until

    def _lose_name(self, victim: Machine, until: float) -> None:
        """Make the victim's name resolve for only some of the servers."""
        for machine in self._world.servers:
            if self._rng.random() < 0.5:
                machine.host.unknown_until[victim.name] = until
