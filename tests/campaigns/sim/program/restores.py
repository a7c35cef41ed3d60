"""`dualmode restore` under faults, and the invariant that all members switch or none does.

Each round saves a snapshot, writes further keys, and restores the snapshot while a client writes and one mishap
strikes. The cluster must then have either every acknowledged write, or exactly the snapshot and the writes after the
switch. A command that has exited must have said which. `restore_authority.py` does the same for users and leases.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import trio

from dualmode.api import dualmodepb
from dualmode.backups.format.folded_snapshots import live_rows
from dualmode.client.status import CallError
from dualmode.main import main as dualmode_main
from dualmode.member.directory.store_switch import StoreSwitch
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.mvcc.carrying import carry_keys
from dualmode.storage.mvcc.keyvalue import key_of
from tests.campaigns.sim.program.faults import Faults
from tests.campaigns.sim.program.liveness import QUORUM_SECONDS, NotYetError, keep_trying
from tests.campaigns.sim.program.procedures import Operator
from tests.campaigns.sim.program.restore_authority import Authority
from tests.campaigns.sim.program.revisions import check_is_compacted
from tests.campaigns.sim.program.system.kernel import KERNEL, Process
from tests.campaigns.sim.program.world import Machine, World, until
from tests.campaigns.sim.trace import Violation
from tests.member.restore.commands import compressed

Request = dualmodepb.RestoreRequest

#: Each is a method. A run goes through all of them, in a random order.
_MISHAPS: Final = (
    *("crash_while_staging", "crash_while_switching", "crash_while_switching", "fill_disk", "miss_the_entry"),
    *("kill_command", "switch_early", "cancel_while_switching", "random_faults"),
)
#: About the number of a member's file operations before its switch, and during it.
_STAGING_STEPS: Final = 35
_SWITCH_STEPS: Final = 16
#: The revisions of a restored cluster come from the clock, and so are far apart.
_JUMP: Final = 1000
_FAULT_SECONDS: Final = 8.0
#: The simulated time after which a member cancels a restore whose command was killed.
_ABANDONED_SECONDS: Final = 20.0


class Restores:
    """Runs the rounds."""

    def __init__(self, world: World, operator: Operator, faults: Faults) -> None:
        self._world = world
        self._operator = operator
        self._faults = faults
        self._rng = world.plan.fork("restores")
        self._numbers = count()
        self._file = Path(world.scratch, "snapshot.db")
        #: The revision of each write of this round that was acknowledged after the snapshot, and all that were sent.
        self._acknowledged: dict[bytes, int] = {}
        self._sent: set[bytes] = set()
        #: Whether this round's restore keeps the cluster's users and leases.
        self._keeps = True
        #: Whether a member has copied leased keys since the last one was written.
        self._has_copied = False
        #: Called in a member's thread when it begins to switch.
        self._on_switch: Callable[[Machine], None] = lambda _: None

    async def run(self) -> None:
        """Run a round for each mishap. Raises Violation."""
        with self._observed():
            for mishap in self._rng.sample(_MISHAPS, len(_MISHAPS)):
                self._world.trace.note("restore", mishap)
                await self._round(mishap)

    @contextmanager
    def _observed(self) -> Iterator[None]:
        run = StoreSwitch.run

        def observe(switch: StoreSwitch) -> Any:
            self._on_switch(self._world.machines[KERNEL.running.process.name])
            return run(switch)

        def copy_keys(*arguments: Any) -> int:
            self._has_copied = True
            return carry_keys(*arguments)

        with (
            patch("dualmode.member.restore.carrier.carry_keys", copy_keys),
            patch.object(StoreSwitch, "run", observe),
            patch("dualmode.member.restore.staging.ABANDONED_SECONDS", _ABANDONED_SECONDS),
            patch("dualmode.member.restore.carrier.FEW_KEYS", self._rng.choice((0, 2, 2, 1000))),
            patch("dualmode.member.restore.leased_keys.PAGE_KEYS", 2),
            patch("dualmode.storage.mvcc.carrying._BATCH_KEYS", 2),
            patch("dualmode.ctl.backup.restore_steps._CHUNK_BYTES", 400),
            patch("dualmode.ctl.backup.restore_steps._WINDOW_CHUNKS", 1000),  # Thread pools are not simulated.
        ):
            yield

    async def _round(self, mishap: str) -> None:
        world = self._world
        authority, self._keeps = Authority(world, self._rng, next(self._numbers)), self._rng.random() < 0.8
        await authority.before_snapshot()
        await self._put()
        saved = (await self._agreed_state())[1]
        if await world.run_command("snapshot", "save", str(self._file), f"--endpoints={world.members[0].url}"):
            raise Violation(f"no snapshot can be saved: {world.standard_error.getvalue()}")
        self._acknowledged, self._sent = {}, set()
        await authority.after_snapshot()
        await self._put()
        before, printed_from = max(self._acknowledged.values()), world.standard_error.tell()
        async with trio.open_nursery() as writers:
            writers.start_soon(self._keep_writing)
            writers.start_soon(self._keep_changing_leased_keys, authority)
            has_switched = await getattr(self, f"_{mishap}")()
            self._repair()
            writers.cancel_scope.cancel()
        if has_switched is False and "may still complete" in world.standard_error.getvalue()[printed_from:]:
            has_switched = None
        await keep_trying("a restore's files stay", 3 * _ABANDONED_SECONDS, self._check_is_cleaned_up)
        revision, keys, kvs = await self._agreed_state()
        is_restored = revision > before + _JUMP
        world.trace.note("restored" if is_restored else "not restored")
        if has_switched not in (None, is_restored):
            raise Violation(f"the restore was reported as {'done' if has_switched else 'void'}, which it was not")
        lost = {key for key, at in self._acknowledged.items() if is_restored and at < before + _JUMP}
        kept = saved | self._acknowledged.keys() - lost
        if not kept <= keys <= saved | self._sent - lost:
            raise Violation(f"after the restore, {sorted(kept - keys)} are missing and {sorted(keys - kept)} exist")
        if is_restored:
            await self._check_replaced(saved | lost, max(self._acknowledged[key] for key in lost))
        await authority.check(kvs, is_restored=is_restored, keeps=self._keeps)

    async def _agreed_state(self) -> tuple[int, set[bytes], list[Any]]:
        """Return the revision, the writer's keys and all KeyValues, which must be the same on all members."""
        lists: list[Any] = []
        for _ in range(5):  # A write that was given up, or the expiry of a lease, may come in between.
            lists = await self._operator.wait_until_whole()
            if all((one.header.revision, one.kvs) == (lists[0].header.revision, lists[0].kvs) for one in lists):
                kvs = list(lists[0].kvs)
                return lists[0].header.revision, {kv.key for kv in kvs if kv.key.startswith(b"restore/")}, kvs
        raise Violation(f"only some members have switched: {[(one.header.revision, one.count) for one in lists]}")

    async def _check_is_cleaned_up(self) -> None:
        for machine in self._world.members:
            names = machine.volume.files.directory(["data", "member"]).names
            if left := [name for name in names if re.match(r"store\.(stag|upl)", name)]:
                raise NotYetError(f"{machine.name} has {left}")

    async def _check_replaced(self, keys: set[bytes], lost_revision: int) -> None:
        """Check that watches fail, and that the replaced state is complete wherever it is kept, which is somewhere."""
        world, file, kept_by = self._world, Path(self._world.scratch, "replaced.db"), 0
        for machine in world.members:
            async with world.client(machine.url) as client:
                await check_is_compacted(client, lost_revision)
        for found in (await self._step(action=Request.CHECK)).members:
            machine = world.machines[found.name]
            if found.replaced_revision >= lost_revision:
                flags = f"--replaced={found.replaced_revision}", f"--endpoints={machine.url}"
                if await world.run_command("snapshot", "save", str(file), *flags):
                    raise Violation(f"{machine.name} cannot send its replaced state")
                with open_mapped(file) as mapped:
                    rows = live_rows(mapped.bbolt, found.replaced_revision, lambda *_: None)
                    if missing := keys - {key_of(value) for _, value in rows}:
                        raise Violation(f"the replaced state of {machine.name} lacks {sorted(missing)}")
                kept_by += 1
        if not kept_by:
            raise Violation("no member keeps the replaced state")

    # --- Clients ------------------------------------------------------------------------------------------------

    async def _put(self) -> None:
        await keep_trying("the cluster accepts no write", QUORUM_SECONDS, self._try_put)

    async def _try_put(self) -> None:
        self._sent.add(key := b"restore/%d" % next(self._numbers))
        async with self._world.client(self._rng.choice(self._world.members).url, timeout=1) as client:
            self._acknowledged[key] = (await client.put(key, "")).revision

    async def _keep_writing(self) -> None:
        while True:
            with suppress(CallError, TimeoutError):
                await self._try_put()
            await trio.sleep(self._rng.expovariate(5))

    async def _keep_changing_leased_keys(self, authority: Authority) -> None:
        """Write at random times, and right after a member's copy, so that the switch has a change to add."""
        while True:
            self._has_copied = False
            with suppress(CallError, TimeoutError):
                await authority.write()
            await until(lambda: self._has_copied, self._rng.expovariate(3))

    def _start_command(self) -> Process:
        endpoints = ",".join(one.url for one in self._rng.sample(self._world.members, self._world.size))
        arguments = [
            "restore",
            str(self._file),
            "--apply",
            "--again",
            "--discard-replaced",
            "--wait=30s",
            f"--endpoints={endpoints}",
        ]
        arguments += [] if self._keeps else ["--restore-users", "--restore-leases"]
        return Process("command", self._world.operator_host, lambda: dualmode_main(arguments, {}))

    async def _restore(self, *, must_succeed: bool = False) -> bool:
        """Run the command, end all faults after a while, and return whether it has succeeded."""
        command = self._start_command()
        if not await until(lambda: not command.is_alive, _FAULT_SECONDS):
            self._repair()
            await until(lambda: not command.is_alive)
        if command.exit_code and must_succeed:
            raise Violation(f"the restore fails: {self._world.standard_error.getvalue()[-1000:]}")
        return not command.exit_code

    async def _step(self, **fields: Any) -> Any:
        async def attempt() -> Any:
            async with self._world.client(self._rng.choice(self._world.members).url) as client:
                try:
                    return await client.call("/dualmodepb.Restore/Step", Request(**fields), dualmodepb.RestoreResponse)
                except CallError as error:
                    if "was cancelled" in str(error):
                        return dualmodepb.RestoreResponse()
                    raise

        return await keep_trying("a step of a restore fails", QUORUM_SECONDS, attempt)

    async def _upload(self, share: float = 1.0) -> dict[str, Any]:
        """Begin a restore, upload that share of the file, and return the fields that name the restore."""
        data = compressed(self._file.read_bytes(), renames_leases=True)
        sha256 = hashlib.sha256(data).digest()
        known_id = (await self._step(action=Request.CHECK)).completed.id
        begun = await self._step(action=Request.BEGIN, size=len(data), sha256=sha256, known_id=known_id)
        restore = {"id": begun.id, "sha256": sha256, "keeps_accounts": self._keeps, "keeps_leases": self._keeps}
        await self._step(action=Request.UPLOAD, data=data[: int(share * len(data))], **restore)
        return restore

    # --- Mishaps, which return whether the restore was reported as done, or None --------------------------------

    def _repair(self) -> None:
        self._on_switch = lambda _: None
        self._faults.end()
        self._faults.repair_all()
        for machine in self._world.members:
            machine.volume.files.is_full = False

    def _at_step(self, machine: Machine, steps: int, strike: Callable[[], None]) -> None:
        """Call `strike` before one of the next file operations of a member."""
        remaining = count(self._rng.randrange(steps), -1)

        def count_down() -> None:
            if KERNEL.running.process is machine.process and not next(remaining):
                strike()

        machine.volume.files.before_change = count_down

    def _crash(self, victim: Machine) -> None:
        """Kill a member or cut its power, and perhaps that of all others too."""
        is_power_cut = self._rng.random() < 0.75
        for machine in self._world.members if self._rng.random() < 0.5 else ():
            if machine is not victim:
                machine.crash(is_power_cut)
        victim.crash(is_power_cut)

    def _at_first_switch(self, strike: Callable[[Machine], None]) -> None:
        def once(machine: Machine) -> None:
            self._on_switch = lambda _: None
            strike(machine)

        self._on_switch = once

    async def _crash_while_staging(self) -> bool:
        victim = self._rng.choice(self._world.members)
        self._at_step(victim, _STAGING_STEPS, lambda: self._crash(victim))
        return await self._restore()

    async def _crash_while_switching(self) -> bool:
        self._at_first_switch(lambda victim: self._at_step(victim, _SWITCH_STEPS, lambda: self._crash(victim)))
        return await self._restore(must_succeed=True)

    async def _fill_disk(self) -> bool:
        def fill(victim: Machine, steps: int = _SWITCH_STEPS) -> None:
            self._at_step(victim, steps, lambda: setattr(victim.volume.files, "is_full", True))

        if self._rng.random() < 0.5:
            self._at_first_switch(fill)
        else:
            fill(self._rng.choice(self._world.members), _STAGING_STEPS)
        return await self._restore()

    async def _miss_the_entry(self) -> bool:
        """Cut the power of a member that has staged the store, and keep it away until it may need a snapshot."""

        def cut_another(first: Machine) -> None:
            others = [one for one in self._world.members if one is not first]
            for victim in self._rng.sample(others, min(1, len(others) // 2)):
                victim.crash(is_power_cut=True)
                victim.down_until = KERNEL.now + _FAULT_SECONDS

        self._at_first_switch(cut_another)
        await self._restore(must_succeed=True)
        await trio.sleep(self._rng.choice((0, _FAULT_SECONDS)))
        return True

    async def _kill_command(self) -> None:
        command = self._start_command()
        await trio.sleep(self._rng.expovariate(1 / (0.05 + 30 * self._world.plan.sync_seconds)))
        if command.is_alive:
            command.kill()

    async def _switch_early(self) -> bool:
        """Ask for the switch before the members have the whole file."""
        restore = await self._upload(0.5)
        await self._step(action=Request.SWITCH, **restore)
        return bool((await self._step(action=Request.CANCEL, **restore)).completed.id)

    async def _cancel_while_switching(self) -> bool:
        restore = await self._upload()
        for _ in range(2):  # A member begins to copy the leased keys when it is asked about its staged store.
            await trio.sleep(1)
            await self._step(action=Request.UPLOAD, **restore)
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: self._step(action=Request.SWITCH, **restore))
            await trio.sleep(self._rng.uniform(0, 4 * self._world.plan.sync_seconds))
            return bool((await self._step(action=Request.CANCEL, **restore)).completed.id)

    async def _random_faults(self) -> bool:
        self._faults.begin()
        await trio.sleep(self._rng.uniform(0, 2))
        return await self._restore()
