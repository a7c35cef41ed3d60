"""Inspections of running members, and rehearsals of what a crash or a snapshot would leave of them.

A real fault costs an election and a catch-up, so a run has only a few. A rehearsal opens a copy of the disk, or loads a
snapshot into a scratch store, in milliseconds and without disturbing the run. There is one before each distinct file
operation, and others at the moments of `moments.py`.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from dualmode.member.directory import store_directories
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.member.snapshots.receiver import make_incoming
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.campaigns.sim import system_calls
from tests.campaigns.sim.files import FileSystem
from tests.campaigns.sim.node import MemberProcess, Node
from tests.campaigns.sim.stored_state import check_history, check_member, check_store
from tests.campaigns.sim.world import World

_SCRATCH: Final = "rehearsal"
#: The callers that tell one file operation from another.
_FRAMES: Final = 4
#: The moments that change more than the keys, and so deserve a look.
_INSPECTED: Final = frozenset(
    (
        *("account change", "compaction", "lease revocation", "log truncated"),
        *("membership change applied", "paused entry", "snapshot installed"),
    )
)
_SECONDS_BETWEEN_INSPECTIONS: Final = 0.3


class Inspector:
    """Compares members with the model, and rehearses their recovery. A failed check ends the run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.fork("inspector")
        self._seen: Counter[object] = Counter()
        world.on_moment.append(self._on_moment)
        world.on_file_change.append(self._on_file_change)

    async def run(self) -> None:
        """Inspect a random member from time to time, until the faults have ended."""
        while not self._world.is_over.is_set():
            await trio.sleep(self._rng.expovariate(1 / _SECONDS_BETWEEN_INSPECTIONS))
            if processes := self._world.processes:
                self._inspect(self._rng.choice(processes), "a random time")

    def _is_due(self, occasion: object, times: float) -> bool:
        """Return True for about the first `times` occurrences of an occasion, and ever more rarely afterwards."""
        self._seen[occasion] += 1
        return self._rng.random() < (times / self._seen[occasion]) ** 2

    def _on_moment(self, moment: str, node: Node) -> None:
        if moment in _INSPECTED and node.process is not None and self._is_due(moment, 8):
            delay_seconds = self._rng.choice((0.0, 0.0, 0.003, 0.015))
            self._world.network.later(delay_seconds, partial(self._inspect, node.process, moment))

    def _on_file_change(self, node: Node) -> None:
        if self._is_due(_callers(), self._world.plan.rehearsals / 2):
            self._guarded(self._rehearse_crash, node)

    def _inspect(self, process: MemberProcess, moment: str) -> None:
        member, name, oracle = process.member, process.node.name, self._world.oracle
        if not process.is_alive or process.may_fail or member.snapshots.receiver.is_installing:
            return
        if member.replica.applying.paused is None:
            self._world.trace.note("inspection", f"{name} at {moment}")
            check_member(name, member, oracle)
            check_history(name, member.store, oracle, self._rng)
        if self._is_due(("crash", moment), self._world.plan.rehearsals):
            self._rehearse_crash(process.node)
        if member.store.applied_index and self._is_due(("snapshot", moment), self._world.plan.rehearsals / 2):
            self._rehearse_snapshot(process)

    def _guarded(self, check: Callable[[Node], None], node: Node) -> None:
        """Run a check from inside a member, whose own error handling must not see the failure."""
        try:
            check(node)
        except Exception as error:
            self._world.fail(error)

    def _rehearse_crash(self, node: Node) -> None:
        files, is_power_cut = node.disk.files.after_kill(), self._rng.random() < 0.7
        name = f"{node.name}, if {'its power were cut' if is_power_cut else 'it were killed'} now,"
        self._world.trace.note("crash rehearsal", node.name)
        with (
            _mounted(files.after_power_cut() if is_power_cut else files) as directory,
            closing(node.open(directory / "data")) as opened,
        ):
            self._world.ledger.check_recovered(name, node, opened)
            check_store(name, opened.store, self._world.oracle)
            check_history(name, opened.store, self._world.oracle, self._rng)

    def _rehearse_snapshot(self, process: MemberProcess) -> None:
        member: Any = process.member
        name, snapshot = f"a snapshot of {process.node.name}", member.snapshots.sender._describe()
        self._world.trace.note("snapshot rehearsal", process.node.name)
        path = process.node.snapshots / _SCRATCH
        with closing(member.store.backend.view(rows.RECORDS)) as view, path.open("w+b") as file:
            dump(view, encode_conf_state(snapshot.metadata.conf_state), Writer(file), readable_by=None)
        with _mounted(FileSystem(self._rng)) as directory:
            make_incoming(directory, snapshot, path)
            with closing(Backend.open(store_directories.incoming(directory, snapshot.metadata.index))) as backend:
                store = Store(backend)
                check_store(name, store, self._world.oracle)
                check_history(name, store, self._world.oracle, self._rng)


@contextmanager
def _mounted(files: FileSystem) -> Iterator[Path]:
    system_calls.MACHINES[_SCRATCH] = files
    try:
        yield Path(system_calls.ROOT, _SCRATCH)
    finally:
        del system_calls.MACHINES[_SCRATCH]


def _callers() -> tuple[tuple[str, int], ...]:
    """Return the innermost lines of dualmode on the stack."""
    frame: Any = sys._getframe()
    lines: list[tuple[str, int]] = []
    while frame is not None and len(lines) < _FRAMES:
        if (module := frame.f_globals["__name__"]).startswith("dualmode"):
            lines.append((module, frame.f_lineno))
        frame = frame.f_back
    return tuple(lines)
