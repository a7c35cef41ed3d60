"""An in-memory file system that distinguishes what programs see from what survives a power failure.

Written data is in the page cache, where every program sees it and it survives a killed process. Only synced data is
durable. A power failure loses part of the rest:

    - Of the unsynced bytes, some blocks of 512 or 4096 bytes are written and others keep their old content.
    - Of the directory changes since the directory's last sync, a prefix survives, because a journal orders them.
      Syncing a directory does not sync its parent.

A failed sync writes only some blocks. The kernel then treats the others as clean: the next sync succeeds without them,
programs still see them, and the next power failure loses them.
"""

from __future__ import annotations

import errno
import os
import random
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any

#: The possible sizes of a disk's atomic writes.
SECTOR_SIZES_BYTES = (512, 4096)


@dataclass(slots=True, eq=False)
class File:
    """A file. `data` is what programs see and `disk` is what is durable.

    `dirty` holds the ranges that the next sync writes, and `lost` those that no sync will write.
    """

    data: bytearray = field(default_factory=bytearray)
    disk: bytearray = field(default_factory=bytearray)
    dirty: list[tuple[int, int]] = field(default_factory=list)
    lost: list[tuple[int, int]] = field(default_factory=list)
    #: The shortest length to which the file was truncated since its length was last persisted.
    truncated_to: int = sys.maxsize
    #: The creation time, which survives a crash and a snapshot of the volume. Each new file has its own.
    created_at_ns: int = field(default_factory=count(1).__next__)
    #: The holder of the file's lock.
    holder: object = None

    def write(self, data: Any, offset: int) -> None:
        """Write at an offset, like pwrite."""
        end = offset + len(data)
        if offset > len(self.data):
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset:end] = data
        self.dirty.append((offset, end))

    def resize(self, size: int) -> None:
        """Change the length, like ftruncate."""
        del self.data[size:]
        self.truncated_to = min(self.truncated_to, size)
        if size > len(self.data):
            self.data.extend(bytes(size - len(self.data)))

    def _put(self, low: int, high: int) -> None:
        high = min(high, len(self.data))
        if low < high:
            if low > len(self.disk):
                self.disk.extend(bytes(low - len(self.disk)))
            self.disk[low:high] = self.data[low:high]

    def _persist_length(self) -> None:
        del self.disk[self.truncated_to :]
        self.disk.extend(bytes(len(self.data) - len(self.disk)))
        self.truncated_to = sys.maxsize

    def sync(self) -> None:
        """Make all dirty data durable."""
        self._persist_length()
        for low, high in self.dirty:
            self._put(low, high)
        self.dirty.clear()

    def fail_to_sync(self, rng: random.Random) -> None:
        """Make part of the dirty data durable, and mark the rest as clean."""
        self.lost += self._persist_some_sectors(rng)
        self.dirty.clear()

    def surviving(self, rng: random.Random) -> File:
        """Return the file as a power failure leaves it."""
        if not self.dirty and not self.lost and len(self.disk) == len(self.data):
            return File(bytearray(self.disk), bytearray(self.disk), created_at_ns=self.created_at_ns)
        if rng.random() < 0.5:  # The length is persisted separately from the data.
            self._persist_length()
        self._persist_some_sectors(rng)
        return File(bytearray(self.disk), bytearray(self.disk), created_at_ns=self.created_at_ns)

    def _persist_some_sectors(self, rng: random.Random) -> list[tuple[int, int]]:
        """Persist some of the dirty blocks, and return the others."""
        size = rng.choice(SECTOR_SIZES_BYTES)
        sectors = sorted(
            {
                (max(low, at), min(high, at + size))
                for low, high in self.dirty
                for at in range(low - low % size, high, size)
            }
        )
        strategy, first = rng.randrange(4), rng.randrange(len(sectors) + 1)
        dropped = []
        for number, (low, high) in enumerate(sectors):
            # Keep none, all, a prefix or a random subset. A block that crosses the end of the file extends it, because
            # it is written atomically. A block past the end is dropped.
            if (False, True, number < first, rng.random() < 0.5)[strategy]:
                if low < len(self.disk):
                    self._put(low, high)
            else:
                dropped.append((low, high))
        return dropped

    def copy(self) -> File:
        """Return the file as a killed process leaves it: unchanged, but unlocked."""
        data, disk = bytearray(self.data), bytearray(self.disk)
        return File(data, disk, list(self.dirty), list(self.lost), self.truncated_to, self.created_at_ns)


@dataclass(slots=True, eq=False)
class Directory:
    """A directory. `names` is what programs see, `disk` what is durable, and `rows` a flushed RocksDB."""

    names: dict[str, File | Directory] = field(default_factory=dict)
    disk: dict[str, File | Directory] = field(default_factory=dict)
    rows: Any = None
    holder: object = None


#: An atomic set of directory changes, each a directory, a name and its new target.
Change = tuple[tuple[Directory, str, File | Directory | None], ...]


def _size_bytes(inode: File | Directory) -> int:
    if isinstance(inode, File):
        return len(inode.data)
    rows = getattr(inode.holder, "state", inode.rows)
    rows_bytes = sum(len(key) + len(value) for key, value in rows.values.items()) if rows else 0
    return rows_bytes + sum(map(_size_bytes, inode.names.values()))


class FileSystem:
    """A file system between two crashes. Paths are lists of names, and errors are the system calls' `OSError`s."""

    def __init__(self, rng: random.Random, root: Directory | None = None) -> None:
        self.rng = rng
        self.root = root or Directory()
        #: The directory changes that are not durable yet, oldest first.
        self._journal: list[Change] = []
        self.is_gone = False
        self._is_full = False
        #: The size of a disk that fills up with what is stored on it, or 0 if only a fault fills it.
        self.capacity_bytes = 0
        #: Whether a full disk shows only in writes and syncs, and not in the reported free space.
        self.has_quota = False
        #: Whether every sync of a file lacks space, as on a full copy-on-write file system despite preallocation.
        self.refuses_syncs = False
        #: The number of upcoming syncs that fail.
        self.failing_syncs = 0
        self.failed_syncs = 0
        #: Whether syncs succeed without persisting anything, to test the checkers.
        self.ignores_syncs = False
        #: Called before every modification.
        self.before_change: Callable[[], None] | None = None
        #: Called before that, and only observes.
        self.on_change: Callable[[], None] = lambda: None

    @property
    def is_full(self) -> bool:
        """Whether writes fail for lack of space."""
        return self._is_full or 0 < self.capacity_bytes <= self.used_bytes

    @is_full.setter
    def is_full(self, is_full: bool) -> None:
        self._is_full = is_full

    @property
    def used_bytes(self) -> int:
        """The size of all files, and of the rows of the stores."""
        return _size_bytes(self.root)

    # --- Lookup -------------------------------------------------------------------------------------------------

    def find(self, path: list[str]) -> File | Directory:
        """Return the file or directory at a path."""
        if self.is_gone:
            raise OSError(errno.EIO, "the machine is off")
        found: File | Directory = self.root
        for name in path:
            if not isinstance(found, Directory):
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), "/".join(path))
            if name not in found.names:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), "/".join(path))
            found = found.names[name]
        return found

    def directory(self, path: list[str]) -> Directory:
        """Return the directory at a path."""
        found = self.find(path)
        if not isinstance(found, Directory):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), "/".join(path))
        return found

    # --- Modification -------------------------------------------------------------------------------------------

    def will_change(self, needs_space: bool = False) -> None:
        """Run the fault hooks that precede a modification."""
        if not self.is_gone:
            self.on_change()
        if self.before_change is not None:
            self.before_change()
        if self.is_gone:
            raise OSError(errno.EIO, "the machine is off")
        if needs_space and self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _change(self, *names: tuple[Directory, str, File | Directory | None]) -> None:
        for directory, name, inode in names:
            if inode is None:
                del directory.names[name]
            else:
                directory.names[name] = inode
        self._journal.append(names)

    def make(self, path: list[str], inode: File | Directory) -> None:
        """Create a directory entry."""
        self.will_change(needs_space=True)
        directory = self.directory(path[:-1])
        if path[-1] in directory.names:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), "/".join(path))
        self._change((directory, path[-1], inode))

    def remove(self, path: list[str], is_directory: bool) -> None:
        """Remove a file or an empty directory."""
        self.will_change()
        found = self.find(path)
        if isinstance(found, Directory) != is_directory:
            number = errno.ENOTDIR if is_directory else errno.EISDIR
            raise OSError(number, os.strerror(number), "/".join(path))
        if isinstance(found, Directory) and found.names:
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), "/".join(path))
        self._change((self.directory(path[:-1]), path[-1], None))

    def rename(self, path: list[str], to: list[str]) -> None:
        """Rename atomically, replacing any existing target."""
        self.will_change()
        found, target = self.find(path), self.directory(to[:-1])
        existing = target.names.get(to[-1])
        if isinstance(existing, Directory) and existing.names:
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), "/".join(to))
        self._change((target, to[-1], found), (self.directory(path[:-1]), path[-1], None))

    # --- Syncing -------------------------------------------------------------------------------------------------

    def sync(self, inode: File | Directory) -> None:
        """Make a file's data or a directory's entries durable."""
        self.will_change()
        if self.ignores_syncs:
            return
        if isinstance(inode, File):
            if self.failing_syncs:
                self.failing_syncs -= 1
                self.failed_syncs += 1
                inode.fail_to_sync(self.rng)
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            if self.refuses_syncs or (self.is_full and self.has_quota and self.rng.random() < 0.3):
                inode.fail_to_sync(self.rng)
                raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
            inode.sync()
            return
        surviving = []
        for change in self._journal:
            if any(directory is inode for directory, _, _ in change):
                _make_durable(change)
            else:
                surviving.append(change)
        self._journal = surviving

    # --- Crashes ------------------------------------------------------------------------------------------------

    def after_power_cut(self) -> FileSystem:
        """Return the file system as it is after a power failure."""
        for change in self._journal[: self.rng.randrange(len(self._journal) + 1)]:
            _make_durable(change)
        return FileSystem(self.rng, self._surviving(self.root))

    def _surviving(self, directory: Directory) -> Directory:
        names: dict[str, File | Directory] = {
            name: self._surviving(inode) if isinstance(inode, Directory) else inode.surviving(self.rng)
            for name, inode in directory.disk.items()
        }
        return Directory(names, dict(names), directory.rows)

    def after_kill(self) -> FileSystem:
        """Return the file system as it is after the process has been killed."""
        copies: dict[int, File | Directory] = {}

        def copy(inode: File | Directory) -> File | Directory:
            known = copies.get(id(inode))
            if known is None:
                if isinstance(inode, File):
                    known = copies[id(inode)] = inode.copy()
                else:
                    known = copies[id(inode)] = directory = Directory(rows=inode.rows)
                    directory.names = {name: copy(one) for name, one in inode.names.items()}
                    directory.disk = {name: copy(one) for name, one in inode.disk.items()}
            return known

        after = FileSystem(self.rng, copy(self.root))  # type: ignore[arg-type]
        after._journal = [
            tuple((copy(directory), name, None if inode is None else copy(inode)) for directory, name, inode in change)  # type: ignore[misc]
            for change in self._journal
        ]
        return after


def _make_durable(change: Change) -> None:
    for directory, name, inode in change:
        if inode is None:
            directory.disk.pop(name, None)
        else:
            directory.disk[name] = inode
