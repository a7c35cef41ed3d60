"""What an operator does to a cluster, as the manual describes it, and what happens to volumes.

No protocol survives the loss of every copy of a write. A procedure therefore begins only when the cluster is whole,
and affects one volume unless it is meant to lose the cluster. Faults continue meanwhile.
"""

from __future__ import annotations

import os
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import trio

from dualmode import AsyncClient
from dualmode.client.status import CallError
from dualmode.member.directory import store_directories
from dualmode.member.directory.start_checks import StoredState
from dualmode.member.state.paused_entry import PausedEntry
from tests.campaigns.sim.files import Directory, File
from tests.campaigns.sim.program.faults import Faults
from tests.campaigns.sim.program.history import CHECKED, History
from tests.campaigns.sim.program.liveness import (
    QUORUM_SECONDS,
    RECOVERY_SECONDS,
    check_quorum_serves,
    keep_trying,
    read_whole_cluster,
)
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import MOST_MEMBERS, PASSWORD, Machine, World, until
from tests.campaigns.sim.trace import Violation

_EXISTING: Final = "--initial-cluster-state=existing"
FORCE: Final = "--force-new-cluster"
_REPLACE: Final = "--replace-lost-member"
#: A member rightly refuses what looks like a newer format, so the number after this is never damaged.
_FORMAT_FIELD: Final = b'{"format": '
#: The first digit of a number in JSON. Another digit in its place leaves the file well-formed.
_FIRST_DIGIT: Final = re.compile(rb'(?<=": )\d|(?<=":)\d')
#: How long the operator watches a state in which a second cluster could appear.
_OBSERVATION_SECONDS: Final = 10.0
#: Usually long enough for two members to elect a leader.
_ELECTION_SECONDS: Final = 3.0
_OUTAGES_SECONDS: Final = (0.5, 5.0, 25.0)
_NEEDS_WITNESSES: Final = "--cluster-witness-timeout=0"


class Operator:
    """Forms the cluster and runs the plan's procedures. Each procedure is a method."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._plan = world.plan
        self._rng = world.plan.fork("operator")
        #: Whether the time of the random faults is over.
        self.is_calm = False
        #: Whether the current procedure causes and repairs all faults itself.
        self.has_suspended_faults = False
        self._is_busy = False
        #: The IDs of the members that have no reason to be replaced.
        self._ids: dict[str, int] = {}
        #: A revision that the backup must include, or 0 if there is no backup.
        self._backed_up = 0
        self._faults: Faults

    # --- The phases of a run ------------------------------------------------------------------------------------

    async def form_cluster(self, faults: Faults) -> None:
        """Start the members, in some runs under faults, and enable authentication."""
        world, self._faults = self._world, faults
        self._start(world.members)
        if self._plan.forms_under_faults:
            faults.begin()
            await trio.sleep(5)
            faults.end()
            faults.repair_all()
        if self._plan.uses_whole_api:  # Its model would not expect the operator's requests.
            await until(lambda: all(one.is_ready for one in world.members))
        else:
            await self.wait_until_whole()
        if self._plan.has_auth:
            async with world.client(world.members[0].url) as client:
                for user in ("root", "app"):
                    await client.users.add(user, PASSWORD)
                    await client.users.add_role(user)
                    await client.users.grant_role(user, user)
            async with AsyncClient(world.members[0].url) as client:
                await client.users.grant_permission("app", "", prefix=True)
                await client.users.enable()
            world.has_auth = True
        if world.proxy is not None:
            world.proxy.is_wanted = True
        world.disturb()

    async def work(self) -> None:
        """Run the plan's procedures, one after the other."""
        self._is_busy = True
        for procedure in self._plan.procedures:
            if procedure != "start_afresh":
                await trio.sleep(self._rng.uniform(0, 1))
                await self.wait_until_whole()
                await self._run(procedure)
        self._is_busy = False

    def choose_quorum(self) -> list[Machine]:
        """Return a random majority of the members, or nothing while a procedure makes it uncertain who they are."""
        members = self._world.members
        return [] if self._is_busy else self._rng.sample(members, len(members) // 2 + 1)

    def allow_new_ids(self, machines: list[Machine]) -> None:
        """Record that these members have a reason to be replaced."""
        for machine in machines:
            self._ids.pop(machine.name, None)

    async def check_cluster(self, history: History) -> None:
        """Raise Violation unless the cluster becomes whole, and every member has exactly the keys of the history."""
        for response in await self.wait_until_whole():
            history.check_header(response.header)
            await history.reach(response.header.revision)
            history.check_list("a member's keys", response.kvs, b"", b"\xff", response.header.revision)

    async def read_everything(self) -> tuple[int, list[Any]]:
        """Return the cluster's revision and keys."""
        response = (await self.wait_until_whole())[-1]
        return response.header.revision, list(response.kvs)

    async def replace_cluster(self, history: History) -> bool:
        """Lose the cluster and start another, if the plan says so. Return whether it did."""
        world = self._world
        if not self._backed_up and "start_afresh" not in self._plan.procedures:
            return False
        with world.disturbed():
            for machine in world.all_members:
                machine.is_wanted = False
                machine.crash(is_power_cut=False)
            self._ids.clear()
            world.excuse_all()
            await (self._start_from_backup(history) if self._backed_up else self._start_afresh())
        return True

    async def _run(self, procedure: str) -> None:
        self._world.trace.note("procedure", procedure)
        with self._world.disturbed():
            await getattr(self, f"_{procedure}")()
            await self.wait_until_whole()
        self._world.excused.clear()
        for machine in self._world.members:
            machine.flags = [flag for flag in machine.flags if flag != _NEEDS_WITNESSES]

    async def wait_until_whole(self) -> list[Any]:
        """Return each member's list of all keys. Raises Violation if a member was replaced without a cause."""
        limit_seconds = RECOVERY_SECONDS + self._plan.fault_seconds
        ids, lists = await keep_trying(
            "the cluster is not whole", limit_seconds, lambda: read_whole_cluster(self._world)
        )
        if replaced := [name for name, before in self._ids.items() if ids.get(name, before) != before]:
            raise Violation(f"{replaced} had intact data, but got new member IDs")
        self._ids = ids
        return lists

    async def _suspend_faults(self) -> None:
        self.has_suspended_faults = True
        self._faults.end()
        self._faults.repair_all()
        await self.wait_until_whole()

    def _resume_faults(self) -> None:
        self.has_suspended_faults = False
        if not self.is_calm:
            self._faults.begin()

    def _start(self, machines: list[Machine], *flags: str) -> None:
        for machine in machines:
            machine.flags, machine.is_wanted = [*self._world.membership_flags(machines), *flags], True

    def _victim(self) -> Machine:
        """Return a member that may get a new ID."""
        victim = self._rng.choice(self._world.members)
        self.allow_new_ids([victim])
        self._world.excused.add(victim.name)
        return victim

    # --- Membership ---------------------------------------------------------------------------------------------

    async def _change(self, what: str, attempt: Callable[[AsyncClient, list[Any]], Awaitable[None]]) -> None:
        """Repeat `attempt`, which gets a client and the current members, until it succeeds."""

        async def once() -> None:
            async with self._world.client(*(one.url for one in self._world.all_members if one.is_wanted)) as client:
                await attempt(client, await client.members())

        await keep_trying(f"cannot {what}", RECOVERY_SECONDS + self._plan.fault_seconds, once)

    async def remove(self, machine: Machine) -> None:
        """Remove a member from the cluster, and stop it."""

        async def remove(client: AsyncClient, members: list[Any]) -> None:
            for member in members:
                if machine.peer_url in member.peer_urls:
                    await client.remove_member(member)

        await self._change(f"remove {machine.name}", remove)
        await machine.retire()

    async def add(self, machine: Machine) -> None:
        """Add an empty member to a manual cluster as a learner, start it and promote it."""
        world = self._world

        async def add(client: AsyncClient, members: list[Any]) -> None:
            if not any(machine.peer_url in one.peer_urls for one in members):
                await client.add_member(machine.peer_url, learner=True)
            listed = [one for one in world.all_members if one is machine or one.is_wanted]
            machine.flags = [*world.membership_flags(listed), _EXISTING]

        async def promote(client: AsyncClient, members: list[Any]) -> None:
            for member in members:
                if member.is_learner:
                    await client.promote_member(member)

        machine.erase()
        await self._change(f"add {machine.name}", add)
        machine.is_wanted = True
        await self._change(f"promote {machine.name}", promote)

    async def _restart(self, machine: Machine) -> None:
        await machine.retire()
        machine.is_wanted = True
        await until(lambda: machine.is_ready, 15)

    async def _restart_all(self) -> None:
        for machine in self._world.members:
            await self._restart(machine)

    async def _restart_degraded(self) -> None:
        """Restart a member while another is down. The rest must serve without an operator."""
        if self._world.size < 3:
            return
        await self._suspend_faults()
        absent, *others = self._rng.sample(self._world.members, self._world.size)
        absent.is_wanted = False
        absent.crash(is_power_cut=self._rng.random() < 0.5)
        await trio.sleep(self._rng.choice(_OUTAGES_SECONDS))
        await self._restart(others[0])
        await check_quorum_serves(self._world, others)
        absent.is_wanted = True
        self._resume_faults()

    async def _alternate_outages(self) -> None:
        """Lose one member, and then another just as the first returns."""
        if self._world.size < 3:
            return
        await self._suspend_faults()
        first, second = self._rng.sample(self._world.members, 2)
        if self._rng.random() < 0.5:  # A member that was only cut off takes part in Raft as soon as it returns.
            self._faults.isolate(first)
        else:
            first.is_wanted = False
            first.crash(is_power_cut=False)
        await trio.sleep(self._rng.choice(_OUTAGES_SECONDS))
        self._faults.repair_all()
        first.is_wanted = True
        second.is_wanted = False
        second.crash(is_power_cut=False)
        await check_quorum_serves(self._world, [one for one in self._world.members if one is not second])
        second.is_wanted = True
        self._resume_faults()

    async def _keep_down(self, machine: Machine, seconds: float) -> None:
        machine.is_wanted = False
        machine.crash(is_power_cut=False)
        await trio.sleep(seconds)
        machine.is_wanted = True

    async def _resize(self) -> None:
        world = self._world
        before, world.size = world.size, 3 if world.size != 3 else MOST_MEMBERS
        added, surplus = world.all_members[before : world.size], world.all_members[world.size : before]
        world.excused.update(one.name for one in surplus)  # They are stopped for good, so they are no witnesses.
        if not self._plan.is_unattended:
            for machine in added:
                await self.add(machine)
            for machine in surplus:
                await self.remove(machine)
            return
        for machine in surplus:
            await machine.retire()
        self._start(world.members)
        for machine in world.members[:before]:
            await self._restart(machine)

    # --- Volumes ------------------------------------------------------------------------------------------------

    async def _replace(self) -> None:
        """Lose one volume."""
        world = self._world
        if world.size < 3:
            return
        victim = self._victim()
        victim.crash(is_power_cut=self._rng.random() < 0.5)
        victim.erase()
        if self._plan.is_unattended:
            return
        # With authentication, the flag needs mutual TLS.
        if not world.has_auth and self._rng.random() < 0.5:
            victim.flags = [*world.membership_flags(world.members), _EXISTING, _REPLACE]
        else:
            victim.is_wanted = False
            await self.remove(victim)
            await self.add(victim)

    async def _interrupt_replacement(self) -> None:
        """Lose a manual member's volume, and then its power between the two changes of --replace-lost-member."""
        world = self._world
        if world.size < 3 or world.has_auth:
            return
        await self._suspend_faults()
        victim = self._victim()
        victim.crash(is_power_cut=False)
        victim.erase()
        victim.flags = [*world.membership_flags(world.members), _EXISTING, _REPLACE]

        def interrupt(message: str) -> None:
            if message == "removed member":
                world.on_log = lambda _: None
                world.trace.note("interrupted replacement")
                victim.crash(is_power_cut=True)

        world.on_log = interrupt
        await self.wait_until_whole()
        if "replacing.json" in os.listdir(f"{victim.data_dir}/member"):
            raise Violation(f"{victim.name} has kept the record that lets it add itself")
        self._resume_faults()

    async def _roll_back(self) -> None:
        """Replace one volume with an older copy of itself."""
        victim = self._victim()
        copy = victim.volume.files.after_kill().after_power_cut()
        await trio.sleep(self._rng.choice((0.05, 0.5, 3.0)))
        if self._rng.random() < 0.3:  # The others then have no memory of it but their disks.
            for machine in self._world.members:
                machine.crash(is_power_cut=True)
        victim.crash(is_power_cut=True)
        victim.volume.mount(copy)
        # A fault could keep a witness away for longer than the default, which the history's checker cannot follow.
        # The incident `roll_back_under_faults` has that case.
        if self._plan.faults or self._plan.aimed_faults:
            victim.flags.append(_NEEDS_WITNESSES)

    async def _forget_last_writes(self) -> None:
        """Roll a volume back by writes that only one other member has, and keep that member out of Raft for a while.

        The remaining two are a quorum without those writes. The holder is first down, then reachable only as a witness,
        and then down again.
        """
        world = self._world
        if world.size != 3:
            return
        await self._suspend_faults()
        victim = self._victim()
        holder, lagging = self._rng.sample([one for one in world.members if one is not victim], 2)

        async def write() -> None:
            async with world.client(holder.url, timeout=1) as client:
                await client.put("probe", "last")

        self._faults.isolate(lagging)
        copies = []  # The first is about as old as the lagging member's log, and the second is newer.
        for _ in range(2):
            copies.append(victim.volume.files.after_kill().after_power_cut())
            await keep_trying("two members do not serve", QUORUM_SECONDS, write)
        victim.crash(is_power_cut=False)
        victim.volume.mount(self._rng.choice(copies))
        victim.flags.append(_NEEDS_WITNESSES)
        self._faults.repair_all()
        self._faults.separate(holder, lagging)
        await self._keep_down(holder, 3 * _ELECTION_SECONDS)
        await trio.sleep(2 * _ELECTION_SECONDS)
        await self._keep_down(holder, 2 * _ELECTION_SECONDS)
        self._faults.repair_all()
        self._resume_faults()

    async def _damage(self) -> None:
        """Damage one file of a stopped member: flip one bit, or change the numbers in a file of JSON."""
        victim = self._victim()
        victim.crash(is_power_cut=True)
        files = [(path, file) for path, file in _files_under(victim.volume.files.root, "") if any(file.data[:64])]
        files = [one for one in files if "member.old" not in one[0]]
        texts = [one for one in files if one[0].endswith(".json") and _FIRST_DIGIT.search(one[1].data)]
        texts = [one for one in texts if not one[1].data.startswith(_FORMAT_FIELD)]
        if texts and self._rng.random() < 0.5:
            path, file = self._rng.choice(texts)
            changes = {digit.start(): self._rng.choice(b"123456789") for digit in _FIRST_DIGIT.finditer(file.data)}
        else:
            path, file = self._rng.choice(files)
            at = self._rng.randrange(len(file.data.rstrip(b"\0")))
            at += file.data[:at].endswith(_FORMAT_FIELD)
            changes = {at: file.data[at] ^ 1 << self._rng.randrange(8)}
        self._world.trace.note("damage", f"{victim.name} {path} at {list(changes)} of {bytes(file.data[:200])}")
        for at, byte in changes.items():
            file.disk[at] = file.data[at] = byte

    async def _copy_volumes(self) -> None:
        """Run copies of all volumes as another environment, with its own names. It must leave the original alone."""
        world, number = self._world, self._world.trace.counts["procedure"]
        copies = [world.add_member(f"copy{number}-{one.name}") for one in world.members]
        for copy, original in zip(copies, world.members, strict=True):
            copy.volume.mount(original.volume.files.after_kill().after_power_cut())
        self._start(copies, "--initial-cluster-token=copy")
        await trio.sleep(_OBSERVATION_SECONDS)
        await self.wait_until_whole()
        for copy in copies:
            copy.is_wanted = False
            copy.crash(is_power_cut=False)

    # --- Losing the quorum or the cluster -----------------------------------------------------------------------

    async def _force(self) -> None:
        """Cut all power, if possible during a paused entry, and force a new cluster on the longest log.

        That log has every acknowledged write. An unattended cluster of three may keep a second volume, which the
        operator tries first.
        """
        world = self._world
        await self._suspend_faults()
        if world.size > 1:  # Some logs will be shorter.
            self._faults.isolate(self._rng.choice(world.members))
        await self._cut_all_power()
        self._faults.repair_all()
        world.excuse_all()
        *others, survivor = sorted(world.members, key=log_end)
        second = others[0] if self._plan.is_unattended and world.size == 3 and self._rng.random() < 0.7 else None
        for machine in others:
            del self._ids[machine.name]
            if machine is not second:
                machine.erase()
        if second is not None and await self._is_forced_beside(second, survivor):
            del self._ids[survivor.name]
            others, survivor = [one for one in world.members if one is not second], second
        else:
            await survivor.retire()
            survivor.flags.append(FORCE)
            survivor.is_wanted = True
            if second is not None and not await until(lambda: survivor.is_ready, RECOVERY_SECONDS):
                raise Violation(f"no cluster can be forced on {survivor.name}, which has the longest log")
        self._resume_faults()
        for machine in others:
            if self._plan.is_unattended:
                machine.is_wanted = True
            else:
                await self.add(machine)
        await self.wait_until_whole()
        survivor.flags.remove(FORCE)
        await self._restart(survivor)  # The flag takes effect again only after a start without it.

    async def _cut_all_power(self) -> None:
        """Cut the power of all members during the next paused entry, or after a while without one."""
        world = self._world

        def cut() -> None:
            world.on_paused_entry = lambda _: None
            for machine in world.members:
                machine.is_wanted = False
            running = KERNEL.running.process
            for machine in sorted(world.members, key=lambda one: one.process is running):  # That one ends this call.
                machine.crash(is_power_cut=True)

        def cut_during_entry(_: PausedEntry) -> None:
            world.trace.note("power cut during a paused entry")
            cut()

        await trio.sleep(0.5)
        world.on_paused_entry = cut_during_entry
        if not await until(lambda: not world.members[0].is_wanted, 2):
            cut()

    async def _lose_log_end(self) -> None:
        """Cut a single member's power while it writes a revision in steps, lose the log's end, and force it to start.

        The store has just flushed, so it holds every acknowledged write, and a part of that revision.
        """
        world = self._world
        (member,) = world.members
        await self._suspend_faults()
        parent = ["data", "member"]
        older_log = member.volume.files.after_kill().after_power_cut().directory([*parent, "wal"])

        def cut(entry: PausedEntry) -> None:
            if entry.staged.count:
                world.on_paused_entry = lambda _: None
                entry.staged._backend.flush()
                world.trace.note("power cut during a paused entry")
                member.is_wanted = False
                member.crash(is_power_cut=True)

        world.on_paused_entry = cut
        await until(lambda: not member.is_wanted, 2)
        was_cut, world.on_paused_entry = world.on_paused_entry is not cut, lambda _: None
        if was_cut:
            await until(lambda: member.process is None)
            world.excuse_all()  # Entries that were committed but not yet applied are lost.
            directory = member.volume.files.directory(parent)
            directory.names["wal"] = directory.disk["wal"] = older_log
            member.flags.append(FORCE)
            member.is_wanted = True
            await self.wait_until_whole()
            member.flags.remove(FORCE)
        self._resume_faults()

    async def _is_forced_beside(self, machine: Machine, other: Machine) -> bool:
        """Try to force a new cluster on `machine` while `other` waits. If that is refused, stop it again."""
        other.is_wanted = True
        await trio.sleep(3)
        machine.flags.append(FORCE)
        machine.is_wanted = True
        if await until(lambda: machine.is_ready, _OBSERVATION_SECONDS):
            return True
        await machine.retire()
        machine.flags.remove(FORCE)
        return False

    async def _restore(self) -> None:
        """Take the backup from which `replace_cluster` will restore."""
        world, source = self._world, self._rng.choice(self._world.members)
        user = [f"--user=root:{PASSWORD}"] if world.has_auth else []
        with suppress(CallError):
            async with world.client(source.url) as client:
                revision = (await client.get_prefix(CHECKED, limit=1)).revision
            if not await world.run_command("backup", "take", f"--endpoints={source.url}", *user, world.backups):
                self._backed_up = revision

    async def _start_from_backup(self, history: History) -> None:
        world = self._world
        newest = f"{world.backups}/{max(name for name in os.listdir(world.backups) if name.endswith('.db'))}"
        for machine in world.members:
            machine.erase()
        if self._plan.is_unattended:
            self._start(world.members, f"--restore-from={world.backups}")
            self._faults.begin()
            await trio.sleep(5)
            self._faults.end()
            self._faults.repair_all()
        else:
            flags = [*world.membership_flags(world.members), "--initial-cluster-token=restored"]
            for machine in world.members:
                own = (f"--name={machine.name}", f"--initial-advertise-peer-urls={machine.peer_url}")
                if await world.run_command(
                    "ctl", "snapshot", "restore", newest, f"--data-dir={machine.data_dir}", *own, *flags
                ):
                    raise Violation(f"the backup cannot be restored on {machine.name}")
            self._start(world.members)
        restored = [kv for kv in (await self.read_everything())[1] if kv.key.startswith(CHECKED)]
        revisions = range(self._backed_up, history.store.revision + 1)
        if not any(history.store.between(CHECKED, CHECKED + b"\xff", one) == restored for one in revisions):
            raise Violation(f"the restored keys match no revision from {self._backed_up} on")

    async def _start_afresh(self) -> None:
        """Found a cluster of one, and grow it with machines that still have the old cluster's data."""
        world = self._world
        first, *others = world.members
        first.erase()
        self._start([first])
        if not await until(lambda: first.is_ready, RECOVERY_SECONDS):
            raise Violation("an empty member does not found a cluster of one")
        world.has_auth = False
        self._start(world.members)  # The first keeps running, or the others could not know of its cluster.
        if await until(lambda: any(one.is_ready for one in others), _OBSERVATION_SECONDS):
            raise Violation("two clusters: a member of the old cluster serves beside the new one")
        for machine in others:
            machine.crash(is_power_cut=False)
            machine.erase()
        await self._restart(first)


def log_end(machine: Machine) -> tuple[int, int]:
    """Return the term and the index of the last entry on a stopped member's volume."""
    member_dir = Path(machine.data_dir, "member")
    stored = StoredState.read(store_directories.select(member_dir, member_dir / "wal"))
    log = stored.read_log(member_dir / "wal")
    last_term = log.entries[-1].term if log.entries else log.snapshot_term
    return max((last_term, log.last_index), (stored.applied_term, stored.applied_index))


def _files_under(directory: Directory, path: str) -> Iterator[tuple[str, File]]:
    for name, inode in directory.names.items():
        if isinstance(inode, File):
            yield f"{path}/{name}", inode
        else:
            yield from _files_under(inode, f"{path}/{name}")
