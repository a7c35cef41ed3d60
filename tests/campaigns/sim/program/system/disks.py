"""Volumes whose syncs take time, and the file calls that the fast simulation does not need."""

from __future__ import annotations

import builtins
import errno
import io
import mmap
import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from tests.campaigns.sim import rows, system_calls
from tests.campaigns.sim.files import FileSystem
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.system.network import system_error
from tests.campaigns.sim.system_calls import MACHINES, ROOT

#: Descriptors from this number on belong to simulated files.
_FIRST_FILE: Final = 1 << 30
#: The volume of each host that has one, by the host's name.
_VOLUMES: Final[dict[str, Volume]] = {}
_INSTALLED: Final = ExitStack()


class Volume:
    """A disk that is mounted at `path`. It delays the syncs of the host with the same name."""

    def __init__(self, name: str, sync_seconds: float = 0.0) -> None:
        self.name = name
        self.path = ROOT + name
        self.sync_seconds = sync_seconds
        self.stalled_until = 0.0
        self.mount(FileSystem(KERNEL.rng))
        _VOLUMES[name] = self

    @property
    def files(self) -> FileSystem:
        return MACHINES[self.name]

    def mount(self, files: FileSystem) -> None:
        """Replace the content, which also releases all locks. No process may be using the volume."""
        MACHINES[self.name] = files

    def wait(self) -> None:
        """Block for half of a sync."""
        KERNEL.block(self.sync_seconds * (0.25 + KERNEL.rng.expovariate(4)))
        while KERNEL.now < self.stalled_until:
            KERNEL.block(min(0.1, self.stalled_until - KERNEL.now + 1e-9))


def _slowly(sync: Callable[..., None]) -> Callable[..., None]:
    """Make `sync` take effect in the middle of a delay, so that a crash can precede or follow it."""

    def call(*arguments: Any) -> None:
        volume = _VOLUMES.get(KERNEL.running.process.host.name)
        if volume is not None:
            volume.wait()
        sync(*arguments)
        if volume is not None:
            volume.wait()

    return call


def install() -> None:
    """Redirect the paths under `ROOT` and RocksDB for the rest of this process's life."""
    _INSTALLED.enter_context(system_calls.simulated())
    _INSTALLED.enter_context(rows.in_place_of_rocksdb())
    os.fsync, os.fdatasync = _slowly(os.fsync), _slowly(os.fdatasync)
    rows.Database.flush = _slowly(rows.Database.flush)
    open_descriptor, open_file, open_path = os.open, builtins.open, io.open
    write, seek, map_file = os.write, os.lseek, mmap.mmap
    offsets: dict[int, int] = {}

    def open_unless_of_real_kernel(path: Any, *arguments: Any, **options: Any) -> int:
        if os.fspath(path).startswith("/proc/"):
            raise system_error(errno.ENOENT)
        return open_descriptor(path, *arguments, **options)

    def open_any(file: Any, *arguments: Any, **options: Any) -> Any:
        if isinstance(file, int) or not str(file).startswith(ROOT):
            return open_file(file, *arguments, **options)
        options.pop("opener", None)
        return open_path(file, *arguments, **options)

    def write_any(descriptor: int, data: Any) -> int:
        if descriptor < _FIRST_FILE:
            return write(descriptor, data)
        offsets[descriptor] = offsets.get(descriptor, 0) + os.pwrite(descriptor, data, offsets.get(descriptor, 0))
        return len(data)

    def map_any(descriptor: int, size: int, **options: Any) -> mmap.mmap:
        if descriptor < _FIRST_FILE:
            return map_file(descriptor, size, **options)
        data = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
        mapping = map_file(-1, len(data))
        mapping[:] = data
        return mapping

    os.open, builtins.open, os.write, mmap.mmap = open_unless_of_real_kernel, open_any, write_any, map_any
    os.lseek = lambda descriptor, *where: seek(descriptor, *where) if descriptor < _FIRST_FILE else 0
    # The only link is that to a temporary file without a name, for which an ordinary file can stand in.
    os.symlink = lambda _, path, *__: open_path(path, "wb").close()
    tempfile.gettempdir()  # It probes the real directory once, with random names.
