"""Redirection of file system calls for paths under `/simulated` to a simulated machine.

The members' storage code therefore runs unchanged, and fails where it would on a real machine. Paths have the form
`/simulated/MACHINE/...`. A call that is not redirected fails, because no such files exist.
"""

from __future__ import annotations

import builtins
import errno
import fcntl
import io
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace
from typing import Any, Final

from dualmode.member.replica.free_space import reserve_of
from dualmode.runtime import platform
from dualmode.storage.engines.rocksdb.memtable_flushing import FlushControl
from tests.campaigns.sim.files import Directory, File, FileSystem

ROOT: Final = "/simulated/"
_FIRST_DESCRIPTOR: Final = 1 << 30
_BLOCK_BYTES: Final = 4096
_FREE_BLOCKS: Final = 1 << 24

#: The current file system of each machine, by name.
MACHINES: dict[str, FileSystem] = {}


class _Open:
    """An open file or directory."""

    __slots__ = ("files", "inode")

    def __init__(self, files: FileSystem, inode: File | Directory) -> None:
        self.files = files
        self.inode = inode


_descriptors: dict[int, _Open] = {}
_numbers = count(_FIRST_DESCRIPTOR)


def place(path: str) -> tuple[FileSystem, list[str]]:
    """Return the machine that a path names, and the path components below it."""
    machine, *names = [name for name in path.removeprefix(ROOT).split("/") if name]
    if machine not in MACHINES:
        raise OSError(errno.EIO, "the machine is off")
    return MACHINES[machine], names


def _open(path: str, flags: int, mode: int = 0o777, *, dir_fd: None = None) -> int:
    files, names = place(path)
    try:
        inode = files.find(names)
    except FileNotFoundError:
        if not flags & os.O_CREAT:
            raise
        inode = File()
        files.make(names, inode)
    else:
        if flags & os.O_EXCL:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
    if flags & os.O_TRUNC and isinstance(inode, File):
        files.will_change()
        inode.resize(0)
    number = next(_numbers)
    _descriptors[number] = _Open(files, inode)
    return number


def _close(descriptor: int) -> None:
    opened = _descriptors.pop(descriptor)
    if opened.inode.holder is opened:
        opened.inode.holder = None


def _file(descriptor: int) -> tuple[FileSystem, File]:
    opened = _descriptors[descriptor]
    if opened.files.is_gone:
        raise OSError(errno.EIO, "the machine is off")
    assert isinstance(opened.inode, File)
    return opened.files, opened.inode


def _preadv(descriptor: int, buffers: list[bytearray], offset: int) -> int:
    data = _pread(descriptor, sum(map(len, buffers)), offset)
    left = memoryview(data)
    for buffer in buffers:
        size = min(len(buffer), len(left))
        buffer[:size], left = left[:size], left[size:]
    return len(data)


def _pwrite(descriptor: int, data: Any, offset: int) -> int:
    files, file = _file(descriptor)
    files.will_change(needs_space=offset + len(data) > len(file.data))
    file.write(data, offset)
    return len(data)


def _pread(descriptor: int, size: int, offset: int) -> bytes:
    return bytes(_file(descriptor)[1].data[offset : offset + size])


def _ftruncate(descriptor: int, size: int) -> None:
    files, file = _file(descriptor)
    files.will_change()
    file.resize(size)


def _allocate(descriptor: int, offset: int, size: int) -> None:
    files, file = _file(descriptor)
    if offset + size > len(file.data):
        files.will_change(needs_space=True)
        file.resize(offset + size)


def _sync(descriptor: int) -> None:
    opened = _descriptors[descriptor]
    opened.files.sync(opened.inode)


def _lock(descriptor: int, command: int, argument: Any = 0, *_: Any) -> Any:
    """Take a lock. All locks are exclusive and belong to the open file."""
    opened = _descriptors[descriptor]
    if opened.inode.holder not in (None, opened):
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
    opened.inode.holder = opened
    return argument


#: A date after that of any run, so that no file looks abandoned.
_MODIFIED_AT: Final = 4_000_000_000


def _status(inode: File | Directory) -> os.stat_result:
    is_file = isinstance(inode, File)
    mode = (stat.S_IFREG | 0o600) if is_file else (stat.S_IFDIR | 0o700)
    size = len(inode.data) if isinstance(inode, File) else 0
    return os.stat_result((mode, id(inode), 1, 1, os.getuid(), os.getgid(), size, 0, _MODIFIED_AT, 0))


def _stat(path: str, **_: Any) -> os.stat_result:
    files, names = place(path)
    return _status(files.find(names))


def _listdir(path: str) -> list[str]:
    files, names = place(path)
    return list(files.directory(names).names)


@contextmanager
def _scandir(path: str) -> Iterator[Iterator[Any]]:
    files, names = place(path)
    entries = []
    for name, inode in files.directory(names).names.items():
        is_directory = isinstance(inode, Directory)
        entry = SimpleNamespace(name=name, path=f"{path}/{name}", is_symlink=lambda: False)
        entry.is_dir = lambda is_directory=is_directory, **_: is_directory
        entry.is_file = lambda is_directory=is_directory, **_: not is_directory
        entries.append(entry)
    yield iter(entries)


def _mkdir(path: str, mode: int = 0o777, **_: Any) -> None:
    files, names = place(path)
    files.make(names, Directory())


def _unlink(path: str, **_: Any) -> None:
    files, names = place(path)
    files.remove(names, is_directory=False)


def _rmdir(path: str, **_: Any) -> None:
    files, names = place(path)
    files.remove(names, is_directory=True)


def _rename(path: str, to: Any, **_: Any) -> None:
    files, names = place(path)
    files.rename(names, place(os.fspath(to))[1])


def _rmtree(path: str, ignore_errors: bool = False, **_: Any) -> None:
    files, names = place(path)

    def clear(names: list[str]) -> None:
        for name, inode in list(files.directory(names).names.items()):
            if isinstance(inode, Directory):
                clear([*names, name])
            else:
                files.remove([*names, name], is_directory=False)
        files.remove(names, is_directory=True)

    try:
        clear(names)
    except OSError:
        if not ignore_errors:
            raise


def _copyfile(path: str, to: Any, **_: Any) -> Any:
    files, names = place(path)
    source = files.find(names)
    assert isinstance(source, File)
    descriptor = _open(os.fspath(to), os.O_CREAT | os.O_TRUNC)
    _pwrite(descriptor, source.data, 0)
    _close(descriptor)
    return to


def _statvfs(files: FileSystem) -> os.statvfs_result:
    free = 0 if files.is_full and not files.has_quota else _FREE_BLOCKS
    if files.capacity_bytes:
        free = max(files.capacity_bytes - files.used_bytes, 0) // _BLOCK_BYTES
    return os.statvfs_result((_BLOCK_BYTES, _BLOCK_BYTES, 2 * _FREE_BLOCKS, free, free, 0, 0, 0, 0, 255))


class _Stream(io.RawIOBase):
    """The raw stream underneath the buffered object that `open` returns."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._offset = 0

    def fileno(self) -> int:
        return self._descriptor

    def readable(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        start = (0, self._offset, len(_file(self._descriptor)[1].data))[whence]
        self._offset = start + offset
        return self._offset

    def readinto(self, buffer: Any) -> int:
        data = _pread(self._descriptor, len(buffer), self._offset)
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)

    def write(self, data: Any) -> int:
        self._offset += _pwrite(self._descriptor, bytes(data), self._offset)
        return len(data)

    def truncate(self, size: int | None = None) -> int:
        _ftruncate(self._descriptor, size := self._offset if size is None else size)
        return size

    def close(self) -> None:
        if not self.closed:
            super().close()
            _close(self._descriptor)


def _open_stream(path: str, mode: str = "r", buffering: int = -1, encoding: str | None = None, *_: Any) -> Any:
    flags = {"r": 0, "w": os.O_CREAT | os.O_TRUNC, "x": os.O_CREAT | os.O_EXCL, "a": os.O_CREAT}[mode[0]]
    return _wrap_descriptor(_open(path, flags), mode, encoding)


def _wrap_descriptor(descriptor: int, mode: str, encoding: str | None = None) -> Any:
    raw = _Stream(descriptor)
    if mode[0] == "a":
        raw.seek(0, 2)
    buffered: Any = (io.BufferedRandom if "+" in mode else io.BufferedReader if mode[0] == "r" else io.BufferedWriter)(
        raw
    )
    return buffered if "b" in mode else io.TextIOWrapper(buffered, encoding or "utf-8")


_BY_PATH: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (
    (os, "open", _open),
    (os, "stat", _stat),
    (os, "lstat", _stat),
    (os, "listdir", _listdir),
    (os, "scandir", _scandir),
    (os, "mkdir", _mkdir),
    (os, "unlink", _unlink),
    (os, "remove", _unlink),
    (os, "rmdir", _rmdir),
    (os, "rename", _rename),
    (os, "replace", _rename),
    (os, "statvfs", lambda path: _statvfs(place(path)[0])),
    (os, "access", lambda path, mode, **_: bool(_stat(path))),
    (io, "open", _open_stream),
    (shutil, "rmtree", _rmtree),
    (shutil, "copyfile", _copyfile),
)
_BY_DESCRIPTOR: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (
    (builtins, "open", _wrap_descriptor),
    (os, "fchmod", lambda descriptor, mode: None),
    (os, "close", _close),
    (os, "pread", _pread),
    (os, "preadv", _preadv),
    (os, "pwrite", _pwrite),
    (os, "ftruncate", _ftruncate),
    (os, "posix_fallocate", _allocate),
    (os, "fsync", _sync),
    (os, "fdatasync", _sync),
    (os, "fstat", lambda descriptor: _status(_file(descriptor)[1])),
    (os, "fstatvfs", lambda descriptor: _statvfs(_descriptors[descriptor].files)),
    (platform, "creation_time_ns", lambda descriptor: _file(descriptor)[1].created_at_ns),
    (fcntl, "fcntl", _lock),
    (fcntl, "flock", _lock),
    (fcntl, "lockf", _lock),
)


#: Functions whose default arguments captured the real system calls.
_WITH_CALLS_AS_DEFAULTS: Final[tuple[Any, ...]] = (reserve_of, FlushControl.__init__)


def _by_path(real: Callable[..., Any], simulated: Callable[..., Any]) -> Callable[..., Any]:
    def call(path: Any = ".", *arguments: Any, **options: Any) -> Any:
        name = path if type(path) is str else path.__fspath__() if hasattr(path, "__fspath__") else ""
        if type(name) is str and name.startswith(ROOT):
            return simulated(name, *arguments, **options)
        return real(path, *arguments, **options)

    return call


def _by_descriptor(real: Callable[..., Any], simulated: Callable[..., Any]) -> Callable[..., Any]:
    def call(descriptor: Any, *arguments: Any, **options: Any) -> Any:
        if type(descriptor) is int and descriptor >= _FIRST_DESCRIPTOR:
            return simulated(descriptor, *arguments, **options)
        return real(descriptor, *arguments, **options)

    return call


def _unnamed_file(real: Callable[..., Any]) -> Callable[..., Any]:
    """Create an anonymous temporary file. A real one will do, because it cannot outlive its process."""
    directory = tempfile.gettempdir()
    return lambda **options: real(**options | {"dir": directory})


@contextmanager
def simulated() -> Iterator[None]:
    """Redirect the calls for paths under `ROOT` to `MACHINES` for the duration of the block."""
    before = [(module, name, getattr(module, name)) for module, name, _ in _BY_PATH + _BY_DESCRIPTOR]
    statvfs = os.statvfs
    before.append((tempfile, "TemporaryFile", tempfile.TemporaryFile))
    tempfile.TemporaryFile = _unnamed_file(tempfile.TemporaryFile)  # type: ignore[assignment]
    for module, name, function in _BY_PATH:
        setattr(module, name, _by_path(getattr(module, name), function))
    for module, name, function in _BY_DESCRIPTOR:
        setattr(module, name, _by_descriptor(getattr(module, name), function))
    defaults = [(one, one.__defaults__) for one in _WITH_CALLS_AS_DEFAULTS]
    for one, _ in defaults:
        one.__defaults__ = tuple(os.statvfs if default is statvfs else default for default in one.__defaults__)
    try:
        yield
    finally:
        for one, original in defaults:
            one.__defaults__ = original
        for module, name, function in before:
            setattr(module, name, function)
        MACHINES.clear()
        _descriptors.clear()
