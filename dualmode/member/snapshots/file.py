"""Does: makes the store, as it is at one moment, into a bbolt file without a name.

It is for followers, and made whole before any of it is sent: a slow one keeps no view of the store open. It has no name
in the file system, so it is gone when whoever sends it is done, however that happens. It is made in a thread, from a
view of the store; making it is Python's work, so the thread lets go of the interpreter every millisecond or so, for the
member's other clients, and not in between (the file is buffered by the megabyte): a thread that lets go at every write
starves beside a busy loop.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

import trio

from dualmode import limits
from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.raft import ConfState
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.disk_space import free_bytes
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View

#: How long it lets go for; the loop gets at least a third of the time even when it is busy.
SNAPSHOT_PAUSE_SECONDS: Final = 0.0002


def pause() -> None:
    """Lets the loop have the interpreter for a moment, when called in a thread. Raises Cancelled there when nobody
    waits for the thread any more."""
    if _is_in_thread():
        trio.from_thread.check_cancelled()
        time.sleep(SNAPSHOT_PAUSE_SECONDS)


def _is_in_thread() -> bool:
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        return True
    return False


class SnapshotFiles:
    """Makes them in `directory`, one at a time: several threads at Python's work would leave the loop little of it."""

    def __init__(
        self,
        store: Store,
        directory: Path,
        run_blocking: RunBlocking,
        reserve_bytes: int = limits.FREE_SPACE_BYTES,
        pause: Callable[[], None] = pause,
    ) -> None:
        """So much room is left on the disk. `breathe` is called every few hundred rows."""
        self._store = store
        self._directory = directory
        self._run_blocking = run_blocking
        self._reserve_bytes = reserve_bytes
        self._pause = pause
        self._lock = trio.Lock()
        #: How long the files took, those of `snapshots/service.py` too.
        self.seconds = Histogram(exponential_buckets(0.01, 2, 17))

    async def make(
        self, stack: ExitStack, conf_state: Callable[[], ConfState], readable_by: tuple[int, int] | None
    ) -> tuple[IO[bytes], int]:
        """The file, which `stack` closes, at its beginning, and its size in bytes. It is of the store as it is at the
        moment when `conf_state` is asked. `readable_by` is as `dump` has it. Raises `StorageError`, which for a disk
        without room is a `NoSpaceError`."""
        async with self._lock:
            self._check_free_space()
            began = time.monotonic()
            made = await self._make(stack, conf_state(), readable_by)
            self.seconds.observe(time.monotonic() - began)
            return made

    async def _make(
        self, stack: ExitStack, conf_state: ConfState, readable_by: tuple[int, int] | None
    ) -> tuple[IO[bytes], int]:
        encoded = encode_conf_state(conf_state)
        view = self._store.backend.view(rows.RECORDS)
        try:
            file = tempfile.TemporaryFile(dir=self._directory, buffering=limits.SNAPSHOT_READ_BYTES)  # noqa: SIM115
            stack.enter_context(file)
            return file, await self._run_blocking(_write, view, encoded, file, self._pause, readable_by)
        except OSError as error:
            raise StorageError(f"cannot create a snapshot in {self._directory}: {error.strerror}") from error
        finally:
            view.close()

    def _check_free_space(self) -> None:
        """The file must not take the room that the log and the store need to go on."""
        try:
            free = free_bytes(os.statvfs(self._directory))
        except OSError as error:
            raise StorageError(f"cannot create a snapshot in {self._directory}: {error.strerror}") from error
        needed = self._store.total_size + self._reserve_bytes
        if free < needed:
            raise NoSpaceError(f"no space left on device: {free} bytes are free, {needed} needed")


def _write(
    view: View, conf_state: bytes, file: IO[bytes], pause: Callable[[], None], readable_by: tuple[int, int] | None
) -> int:
    """Runs in a thread. Ends early, by raising Cancelled, when nobody wants it any more."""
    dump(view, conf_state, Writer(file), pause, readable_by)
    size = file.seek(0, 2)
    file.seek(0)
    return size
