"""The store that the last restore has replaced, which a member keeps so that the restore can be undone."""

from __future__ import annotations

import math
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from dualmode.errors import Code, NoSpaceError, RpcError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.restore.awaiting import FIRST_REVISION
from dualmode.runtime import log
from dualmode.runtime.conditions import Condition, Problem
from dualmode.runtime.waking import WakeUp
from dualmode.storage.backend import Backend

_CHECK_SECONDS: Final = 1.0

_log = log.get("restore")


class ReplacedStores:
    """The owner of replaced stores. It keeps the newest, and deletes the others once nothing reads them."""

    def __init__(self, member_dir: Path, run_blocking: RunBlocking, has_space: Callable[[], bool]) -> None:
        """`has_space` returns whether the member's disks are above their reserve."""
        self._member_dir = member_dir
        self._run_blocking = run_blocking
        self._has_space = has_space
        self._kept: store_directories.Replaced | None = None
        #: The stores that this run has opened. Their files are needed until the last view has ended.
        self._opened: list[Backend] = []
        self._unwanted: list[Path] = []
        self._files = trio.Lock()
        self._wake = WakeUp()

    @property
    def revision(self) -> int:
        """The last revision of the kept store, or 0 if there is none."""
        return self._kept.revision if self._kept else 0

    async def settled_revision(self) -> int:
        """Return `revision` once it includes a switch that has just happened. The next one deletes that store."""
        async with self._files:
            return self.revision

    async def run(self) -> None:
        """Find the kept store, and delete those that are no longer wanted, until cancelled."""
        async with self._files:
            await self._find()
        while True:
            with trio.move_on_after(_CHECK_SECONDS if self._unwanted or self._opened else math.inf):
                await self._wake.wait()
            async with self._files:
                await self._delete_unused()

    async def add(self, backend: Backend) -> None:
        """Close the store that a switch has just replaced, and keep it instead of an earlier one."""
        self._opened.append(backend)
        with trio.CancelScope(shield=True):
            async with self._files:  # A call that follows the switch at once must find this store.
                with suppress(NoSpaceError):  # It was flushed before the switch.
                    await self._run_blocking(backend.close)
                await self._find()

    async def _find(self) -> None:
        found = await self._run_blocking(store_directories.replaced, self._member_dir)
        self._kept = found.pop() if found else None
        self._unwanted += [one.directory for one in found]
        self._wake.set()

    async def discard(self) -> int:
        """Delete the kept store once its readers have finished, and return its `revision`. Raises `OSError`."""
        async with self._files:
            revision = self.revision
            if kept := self._kept:
                await self._run_blocking(store_directories.release_replaced, kept.directory)
                _log.warning("discarding the state that a restore has replaced", revision=kept.revision)
                self._kept = None
                self._unwanted.append(kept.directory)
                self._wake.set()
                await self._delete_unused()
        return revision

    async def _delete_unused(self) -> None:
        self._opened = [one for one in self._opened if one.is_in_use]
        for directory in sorted(set(self._unwanted) - {one.directory for one in self._opened}):
            with suppress(OSError):  # Otherwise a crash could leave a part of the store that counts as kept.
                await self._run_blocking(store_directories.release_replaced, directory)
            await self._run_blocking(partial(shutil.rmtree, directory, ignore_errors=True))
            self._unwanted = [one for one in self._unwanted if one != directory]

    @asynccontextmanager
    async def opened(self, revision: int) -> AsyncIterator[Backend]:
        """Provide the kept store for reading. Raises `RpcError` unless it ends at `revision` and can be opened."""
        async with self._files:
            if self._kept is None or self._kept.revision != revision:
                problem = f"its replaced state ends at revision {self.revision}" if self._kept else "it keeps none"
                raise RpcError(
                    Code.NOT_FOUND,
                    f"dualmode: this member has no replaced state at revision {revision}: {problem}. "
                    "`dualmode ctl diagnose` shows which members have one",
                )
            try:
                backend: Backend = await self._run_blocking(Backend.open, self._kept.directory, True)
            except StorageError as error:
                raise RpcError(Code.UNKNOWN, f"snapshot: {error}") from error
            self._opened.append(backend)
            self._wake.set()
        with closing(backend):
            yield backend

    def conditions(self, now: float) -> Iterator[Condition]:
        """Yield the kept store, unless it is empty. It is harmless while the disk has space."""
        if (kept := self._kept) and kept.revision > FIRST_REVISION and kept.directory.exists():
            yield Condition(
                Problem.REPLACED_STATE,
                f"The data from before the last restore is kept, so that you can undo the restore. It ends at revision "
                f"{kept.revision}, and takes {kept.size_bytes:,} bytes in {kept.directory}.",
                "If you need no undo, free the space with `dualmode restore --discard-replaced`, or delete that "
                f"directory. To undo the restore, run `dualmode snapshot save --replaced {kept.revision} FILE`. Then "
                "preview the undo with `dualmode restore FILE`, and add --restore-users if the restore had that flag. "
                "An undo loses all writes since the restore.",
                is_harmless=self._has_space(),
            )
