"""Outages and operators' mistakes, each of which strikes a whole cluster after its applications have finished.

Some lose acknowledged writes, as they would in etcd, so each checks its own keys instead of the history. The operator
steps in only where etcd would need that too, or to get past an expected failure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import httpx
import trio

from tests.sim.expected_failures import ExpectedFailure
from tests.sim.program.faults import Faults
from tests.sim.program.liveness import QUORUM_SECONDS, check_quorum_serves, keep_trying, why_not_served
from tests.sim.program.procedures import FORCE, Operator, log_end
from tests.sim.program.system.disks import Volume
from tests.sim.program.system.network import Host
from tests.sim.program.waits import check_serves_unaided, waits_for_witnesses
from tests.sim.program.world import Machine, World, until
from tests.sim.trace import Violation

#: How long the operator watches a state that must not change.
_OBSERVATION_SECONDS: Final = 15.0
_SLOW_LATENCY_SECONDS: Final = 0.04
_BACKUP_JOBS: Final = 3
_BACKUP_ROUNDS: Final = 3


class Incidents:
    """Runs the plan's incident. Each incident is a method."""

    def __init__(self, world: World, operator: Operator, faults: Faults) -> None:
        self._world = world
        self._operator = operator
        self._faults = faults
        self._rng = world.plan.fork("incident")
        self._members = self._rng.sample(world.members, world.size)
        self._quorum_size = world.size // 2 + 1
        self._is_cluster_lost = False

    async def run(self) -> bool:
        """Run the incident, and wait until the cluster is whole. Return False if an expected failure destroyed it."""
        world = self._world
        world.trace.note("incident", world.plan.incident)
        with world.disturbed():
            await getattr(self, f"_{world.plan.incident}")()
            if self._is_cluster_lost:
                return False
            self._faults.repair_all()
            _start(world.members)
            await self._operator.wait_until_whole()
        return True

    async def _write(self, machine: Machine, key: str, times: int = 1) -> None:
        async with self._world.client(machine.url, timeout=1) as client:
            for _ in range(times):
                await keep_trying(f"{machine.name} accepts no write", QUORUM_SECONDS, lambda: client.put(key, ""))

    async def _has(self, machine: Machine, key: str) -> bool:
        async with self._world.client(machine.url, timeout=1) as client:
            found = await keep_trying(f"{machine.name} serves no read", QUORUM_SECONDS, lambda: client.get(key))
        return found is not None

    async def _member_names(self, machine: Machine) -> set[str]:
        async with self._world.client(machine.url, timeout=1) as client:
            members = await keep_trying(f"{machine.name} lists no members", QUORUM_SECONDS, client.members)
        return {one.name for one in members}

    async def _force(self, survivor: Machine) -> None:
        """Force a new cluster on a stopped member, and remove the flag for its next start."""
        self._operator.allow_new_ids([one for one in self._members if one is not survivor])
        self._world.pairs.excuse_all()
        survivor.flags.append(FORCE)
        _start([survivor])
        await check_quorum_serves(self._world, [survivor])
        survivor.flags.remove(FORCE)

    # --- Outages ------------------------------------------------------------------------------------------------

    async def _blackout(self) -> None:
        """Cut all power, after which only a majority returns."""
        quorum = self._members[: self._quorum_size]
        await self._write(self._members[-1], "last")
        _cut_power(self._members)
        _start(quorum)
        await check_serves_unaided(self._world, quorum)
        if not await self._has(quorum[0], "last"):
            raise Violation("a power cut has lost an acknowledged write")

    async def _drain_nodes(self) -> None:
        """Evict a member whose peers cannot dial its new address yet, and once it serves, as many others as may go."""
        world, moved = self._world, self._members[0]
        await moved.retire()
        self._faults.move_unnoticed(moved)
        _start([moved])
        await check_quorum_serves(world, [moved])
        await trio.sleep(self._rng.choice((2, 25, 25, 25)))
        for machine in self._members[self._quorum_size :]:
            await machine.retire()
        self._faults.repair_all()
        quorum = self._members[: self._quorum_size]
        await check_serves_unaided(world, quorum, if_ignored=ExpectedFailure.READY_MEMBER_COUNTS_AS_ABSENT)

    async def _fork_log(self) -> None:
        """Roll a volume back while the other holders of its last writes are down, and continue without those writes.

        A holder that returns must be repaired or say what is wrong.
        """
        world, quorum, holders = self._world, self._members[: self._quorum_size], self._members[self._quorum_size :]
        rolled_back, *lagging = quorum
        self._operator.allow_new_ids([rolled_back, *holders])
        world.pairs.excuse_all()
        _cut_power(lagging)
        await self._write(rolled_back, "kept")
        copy = rolled_back.volume.files.after_kill().after_power_cut()
        await self._write(holders[0], "lost", times=15)
        _cut_power(self._members)
        rolled_back.volume.mount(copy)
        _start(quorum)
        await check_serves_unaided(world, quorum)
        await self._write(rolled_back, "new", times=20)
        # The holder may reject one append per round trip, which would take minutes to simulate on a fast network.
        world.network.latency_seconds = _SLOW_LATENCY_SECONDS
        _start([holder := holders[0]])
        if await until(lambda: holder.is_ready, _OBSERVATION_SECONDS):
            if await self._has(holder, "lost") or not await self._has(holder, "new"):
                raise Violation(f"{holder.name} serves another history than its cluster")
        elif "catching up" in await _readiness_of(holder):
            world.trace.note(ExpectedFailure.FORKED_MEMBER_CATCHES_UP_FOREVER, holder.name)
        _destroy(holders)
        world.network.latency_seconds = world.plan.latency_seconds

    # --- Forcing ------------------------------------------------------------------------------------------------

    async def _restart_forced_survivor(self) -> None:
        """Force the only survivor, and restart it before the other machines have been replaced."""
        survivor, *lost = self._members
        _destroy(lost)
        await survivor.retire()
        await self._force(survivor)
        await survivor.retire()
        _start([survivor])
        if (problem := await why_not_served(self._world, [survivor])) is not None:
            if not waits_for_witnesses(survivor):
                raise Violation(problem)
            self._world.trace.note(ExpectedFailure.FORCED_SURVIVOR_CANNOT_RESTART, survivor.name)

    async def _force_wrong_member(self) -> None:
        """Force a member that lags, once or twice. One that returns with later writes must keep them until told."""
        wrong, holder, *lost = self._members
        _cut_power([wrong])
        await self._write(holder, "last", times=3)
        _cut_power([holder])
        _destroy(lost)
        kept = log_end(holder)
        await self._force(wrong)
        if self._rng.random() < 0.5:
            await self._write(wrong, "new", times=5)
            await wrong.retire()
            _start([wrong])  # The flag takes effect again only after a start without it.
            await trio.sleep(3)
            await wrong.retire()
            await self._force(wrong)
        _start([holder, *lost])
        has_joined = await until(lambda: holder.is_ready, _OBSERVATION_SECONDS)
        if has_joined or log_end(holder) != kept:
            raise Violation(f"{holder.name} has given up writes that the forced cluster lacks, without an operator")
        await check_quorum_serves(self._world, [wrong])
        holder.create_file("join-anyway")

    async def _restore_with_leftover_flag(self) -> None:
        """Restore a manual cluster, one of whose unit files still has the flag of an earlier forced recovery."""
        world, (forced, *others) = self._world, self._members
        await self._command("backup", "take", world.backups, f"--endpoints={forced.url}")
        _cut_power(self._members)
        await self._force(forced)
        forced.flags.append(FORCE)
        _destroy(self._members)
        self._operator.allow_new_ids(self._members)
        for machine in self._members:
            own = (f"--name={machine.name}", f"--initial-advertise-peer-urls={machine.peer_url}")
            flags = (f"--data-dir={machine.data_dir}", *own, *world.membership_flags(world.members))
            await self._command("backup", "restore", world.backups, *flags)
        _start(others)
        await self._write(others[0], "restored")
        _start([forced])
        if not await until(lambda: forced.is_ready, _OBSERVATION_SECONDS):  # It may refuse the flag.
            _cut_power([forced])
            forced.flags.remove(FORCE)
        elif await self._member_names(forced) == {forced.name}:
            world.trace.note(ExpectedFailure.LEFTOVER_FORCE_FLAG_FIRES, forced.name)
            self._is_cluster_lost = True
        elif not await self._has(forced, "restored"):
            raise Violation(f"{forced.name} serves without a write of the restored cluster")

    # --- Other clusters and jobs --------------------------------------------------------------------------------

    async def _list_wrong_host(self) -> None:
        """Set up a second cluster, whose list of hosts names a member of this one by mistake."""
        world, names = self._world, {one.name for one in self._members}
        prefix, has_own_token = self._rng.choice(("dev", "dev", "dev", "test")), self._rng.random() < 0.2
        strangers = [world.add_member(f"{prefix}{number + 1}") for number in range(world.size)]
        for machine in strangers:
            machine.flags = world.membership_flags([*strangers[:-1], self._members[0]])
            machine.flags += ["--initial-cluster-token=other"] * has_own_token
        _start(strangers)
        if await until(lambda: any(one.is_ready for one in strangers), _OBSERVATION_SECONDS):
            admitted = next(one for one in strangers if one.is_ready)
            if has_own_token or admitted.name > min(names):
                raise Violation(f"{admitted.name} serves, although no member of the cluster lists its host")
            if await until(lambda: any(one.wait_reason for one in self._members), _OBSERVATION_SECONDS):
                world.trace.note(ExpectedFailure.WRONG_HOST_EVICTS_MEMBERS, admitted.name)
                self._is_cluster_lost = True
                return
        await self._operator.wait_until_whole()
        _cut_power(strangers)

    async def _back_up_simultaneously(self) -> None:
        """Let several machines with slow uploads back up the busy cluster to one location, on the same schedule."""
        world, statuses = self._world, []
        hosts = [world.add_host(Volume(f"job{number}", sync_seconds=0.5).name) for number in range(_BACKUP_JOBS)]

        async def take(host: Host) -> None:
            endpoint = f"--endpoints={self._rng.choice(self._members).url}"
            statuses.append(await world.run_command("backup", "take", world.backups, endpoint, "--keep=24h", host=host))

        for _ in range(_BACKUP_ROUNDS):
            async with trio.open_nursery() as nursery:
                for host in hosts:
                    nursery.start_soon(take, host)
                    await trio.sleep(0.2)
                    await self._write(self._members[0], "busy", times=3)
        statuses.append(await world.run_command("backup", "restore", world.backups, f"--data-dir={world.scratch}/new"))
        if any(statuses):
            errors = world.standard_error.getvalue()
            if "unclear which is the newest backup" not in errors:
                raise Violation(f"the backups and their restore exit with {statuses}: {errors}")
            world.trace.note(ExpectedFailure.SIMULTANEOUS_BACKUPS_DISAGREE)

    async def _command(self, *arguments: str) -> None:
        if await self._world.run_command(*arguments):
            raise Violation(f"`{' '.join(arguments)}` fails: {self._world.standard_error.getvalue()}")


def _start(machines: Sequence[Machine]) -> None:
    for machine in machines:
        machine.is_wanted = True


def _cut_power(machines: Sequence[Machine]) -> None:
    for machine in machines:
        machine.is_wanted = False
        machine.crash(is_power_cut=True)


def _destroy(machines: Sequence[Machine]) -> None:
    _cut_power(machines)
    for machine in machines:
        machine.erase()


async def _readiness_of(machine: Machine) -> str:
    """Return a member's /readyz page. Raises Violation if it does not respond."""
    async with httpx.AsyncClient(verify=False, trust_env=False) as http:
        try:
            return (await http.get(f"http://{machine.name}:2381/readyz")).text
        except httpx.TransportError as error:
            raise Violation(f"{machine.name} neither serves nor says why: {error!r}") from None
