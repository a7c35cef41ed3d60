"""Write a point-in-time snapshot of the store to an anonymous temporary file, to be sent to a follower.

The file is completed before it is sent, so that a slow follower does not keep a view of the store open. It has no name,
so it disappears when it is closed or the process dies.

A thread writes it. The thread releases the GIL about once per millisecond so that clients are still served, but not
more often: a thread that releases it for every write is starved by a busy event loop. Hence the 1 MiB file buffer.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import IO, Final

import trio

from dualmode import limits
from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.raft import ConfState
from dualmode.runtime import platform
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.bbolt.dump import dump, max_file_bytes
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.disk_space import free_bytes
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from dualmode.storage.mvcc.verification import verify_keys
from dualmode.storage.view import View

#: How long the thread releases the GIL. A busy event loop gets at least a third of the time.
SNAPSHOT_PAUSE_SECONDS: Final = 0.0002


def pause() -> None:
    """Briefly release the GIL if called in a worker thread, and raise `trio.Cancelled` if its task was cancelled."""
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
    """A factory for snapshot files in `directory`. It writes one at a time, since more would starve the event loop."""

    def __init__(
        self,
        store: Store,
        directory: Path,
        run_blocking: RunBlocking,
        reserve_bytes: int = limits.FREE_SPACE_BYTES,
        pause: Callable[[], None] = pause,
    ) -> None:
        """Leave `reserve_bytes` of disk space free, and call `pause` every few hundred rows."""
        self._store = store
        self._directory = directory
        self._run_blocking = run_blocking
        self._reserve_bytes = reserve_bytes
        self._pause = pause
        self._lock = trio.Lock()
        #: The durations of snapshots, including those streamed to clients.
        self.seconds = Histogram(exponential_buckets(0.01, 2, 17))

    async def make(
        self, stack: ExitStack, conf_state: Callable[[], ConfState], readable_by: tuple[int, int] | None
    ) -> tuple[IO[bytes], int]:
        """Write a snapshot, and return the file, positioned at its start, and its size in bytes. `stack` closes it.

        The snapshot shows the store at the moment `conf_state` is called. See `dump` for `readable_by`.
        Raises `NoSpaceError` if there is too little disk space, and `StorageError` for other failures.
        """
        async with self._lock:
            self._check_free_space()
            started = time.monotonic()
            result = await self._make(stack, conf_state(), readable_by)
            self.seconds.observe(time.monotonic() - started)
            return result

    async def _make(
        self, stack: ExitStack, conf_state: ConfState, readable_by: tuple[int, int] | None
    ) -> tuple[IO[bytes], int]:
        encoded = encode_conf_state(conf_state)
        view = self._store.backend.view(rows.RECORDS, has_twin=True)
        try:
            file = tempfile.TemporaryFile(dir=self._directory, buffering=limits.SNAPSHOT_READ_BYTES)  # noqa: SIM115
            stack.enter_context(file)
            return file, await self._run_blocking(_write, view, encoded, file, self._pause, readable_by)
        except OSError as error:
            raise StorageError(f"cannot create a snapshot in {self._directory}: {error.strerror}") from error
        finally:
            view.close()

    async def verify_store(self) -> None:
        """Compare the records with the head rows, which can take ten times as long as `make`. Raises `StorageError`."""
        async with self._lock:
            with closing(self._store.backend.view(rows.RECORDS)) as view:
                await self._run_blocking(verify_keys, view, self._pause)

    def has_space(self) -> bool:
        """Return whether a file would fit on the disk now."""
        try:
            self._check_free_space()
        except StorageError:
            return False
        return True

    def _check_free_space(self) -> None:
        """Raise `NoSpaceError` if the file would use disk space that the log and the store need."""
        try:
            free = free_bytes(platform.disk_status(self._directory))
        except OSError as error:
            raise StorageError(f"cannot create a snapshot in {self._directory}: {error.strerror}") from error
        needed = max_file_bytes(self._store.total_size) + self._reserve_bytes
        if free < needed:
            raise NoSpaceError(f"no space left on device: {free} bytes are free, {needed} needed")


def _write(
    view: View, conf_state: bytes, file: IO[bytes], pause: Callable[[], None], readable_by: tuple[int, int] | None
) -> int:
    """Write the snapshot and return its size. Runs in a thread, which `pause` interrupts on cancellation."""
    synced_bytes, writer = 0, Writer(file)

    def sync_and_pause() -> None:
        nonlocal synced_bytes
        written_bytes = writer.page_count * writer.page_size
        if written_bytes - synced_bytes >= limits.SNAPSHOT_SYNC_BYTES:
            synced_bytes = written_bytes
            platform.sync_data(file.fileno())
        pause()

    dump(view, conf_state, writer, sync_and_pause, readable_by)
    size = file.seek(0, 2)
    file.seek(0)
    return size
