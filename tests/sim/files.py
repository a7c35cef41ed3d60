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
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

#: The possible sizes of a disk's atomic writes.
PIECES_BYTES = (512, 4096)


@dataclass(slots=True, eq=False)
class File:
    """A file. `data` is what programs see and `disk` is what is durable.

    `dirty` holds the ranges that the next sync writes, and `lost` those that no sync will write.
    """

    data: bytearray = field(default_factory=bytearray)
    disk: bytearray = field(default_factory=bytearray)
    dirty: list[tuple[int, int]] = field(default_factory=list)
    lost: list[tuple[int, int]] = field(default_factory=list)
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
        if size > len(self.data):
            self.data.extend(bytes(size - len(self.data)))

    def _put(self, low: int, high: int) -> None:
        high = min(high, len(self.data))
        if low < high:
            if low > len(self.disk):
                self.disk.extend(bytes(low - len(self.disk)))
            self.disk[low:high] = self.data[low:high]

    def sync(self) -> None:
        """Make all dirty data durable."""
        size = len(self.data)
        if len(self.disk) != size:
            del self.disk[size:]
            self.disk.extend(bytes(size - len(self.disk)))
        for low, high in self.dirty:
            self._put(low, high)
        self.dirty.clear()

    def fail_to_sync(self, dice: random.Random) -> None:
        """Make part of the dirty data durable, and mark the rest as clean."""
        self.lost += self._keep_some(dice)
        self.dirty.clear()

    def left(self, dice: random.Random) -> File:
        """Return the file as a power failure leaves it."""
        if not self.dirty and not self.lost and len(self.disk) == len(self.data):
            return File(bytearray(self.disk), bytearray(self.disk))
        if dice.random() < 0.5:  # The length is persisted separately from the data.
            size = len(self.data)
            del self.disk[size:]
            self.disk.extend(bytes(size - len(self.disk)))
        self._keep_some(dice)
        return File(bytearray(self.disk), bytearray(self.disk))

    def _keep_some(self, dice: random.Random) -> list[tuple[int, int]]:
        """Persist some of the dirty blocks, and return the others."""
        size = dice.choice(PIECES_BYTES)
        pieces = sorted(
            {
                (max(low, at), min(high, at + size))
                for low, high in self.dirty
                for at in range(low - low % size, high, size)
            }
        )
        how, first = dice.randrange(4), dice.randrange(len(pieces) + 1)
        left_out = []
        for number, (low, high) in enumerate(pieces):
            # Keep none, all, a prefix or a random subset. A block that crosses the end of the file extends it, because
            # it is written atomically. A block past the end is dropped.
            if (False, True, number < first, dice.random() < 0.5)[how]:
                if low < len(self.disk):
                    self._put(low, high)
            else:
                left_out.append((low, high))
        return left_out

    def copy(self) -> File:
        """Return the file as a killed process leaves it: unchanged, but unlocked."""
        return File(bytearray(self.data), bytearray(self.disk), list(self.dirty), list(self.lost))


@dataclass(slots=True, eq=False)
class Folder:
    """A directory. `names` is what programs see, `disk` what is durable, and `rows` a flushed RocksDB."""

    names: dict[str, File | Folder] = field(default_factory=dict)
    disk: dict[str, File | Folder] = field(default_factory=dict)
    rows: Any = None
    holder: object = None


#: An atomic set of directory changes, each a directory, a name and its new target.
Change = tuple[tuple[Folder, str, File | Folder | None], ...]


class FileSystem:
    """A file system between two crashes. Paths are lists of names, and errors are the system calls' `OSError`s."""

    def __init__(self, dice: random.Random, root: Folder | None = None) -> None:
        self.dice = dice
        self.root = root or Folder()
        #: The directory changes that are not durable yet, oldest first.
        self._journal: list[Change] = []
        self.is_gone = False
        self.is_full = False
        #: Whether a full disk shows only in writes and syncs, and not in the reported free space.
        self.has_quota = False
        #: The number of upcoming syncs that fail.
        self.failing_syncs = 0
        self.failed_syncs = 0
        #: Whether syncs succeed without persisting anything, to test the checkers.
        self.lies = False
        #: Called before every modification.
        self.before_change: Callable[[], None] | None = None

    # --- Lookup -------------------------------------------------------------------------------------------------

    def find(self, path: list[str]) -> File | Folder:
        """Return the file or directory at a path."""
        if self.is_gone:
            raise OSError(errno.EIO, "the machine is off")
        found: File | Folder = self.root
        for name in path:
            if not isinstance(found, Folder):
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), "/".join(path))
            if name not in found.names:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), "/".join(path))
            found = found.names[name]
        return found

    def folder(self, path: list[str]) -> Folder:
        """Return the directory at a path."""
        found = self.find(path)
        if not isinstance(found, Folder):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), "/".join(path))
        return found

    # --- Modification -------------------------------------------------------------------------------------------

    def will_change(self, needs_room: bool = False) -> None:
        """Run the fault hooks that precede a modification."""
        if self.before_change is not None:
            self.before_change()
        if self.is_gone:
            raise OSError(errno.EIO, "the machine is off")
        if needs_room and self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _change(self, *names: tuple[Folder, str, File | Folder | None]) -> None:
        for folder, name, what in names:
            if what is None:
                del folder.names[name]
            else:
                folder.names[name] = what
        self._journal.append(names)

    def make(self, path: list[str], what: File | Folder) -> None:
        """Create a directory entry."""
        self.will_change(needs_room=True)
        folder = self.folder(path[:-1])
        if path[-1] in folder.names:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), "/".join(path))
        self._change((folder, path[-1], what))

    def remove(self, path: list[str], is_folder: bool) -> None:
        """Remove a file or an empty directory."""
        self.will_change()
        found = self.find(path)
        if isinstance(found, Folder) != is_folder:
            number = errno.ENOTDIR if is_folder else errno.EISDIR
            raise OSError(number, os.strerror(number), "/".join(path))
        if isinstance(found, Folder) and found.names:
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), "/".join(path))
        self._change((self.folder(path[:-1]), path[-1], None))

    def rename(self, path: list[str], to: list[str]) -> None:
        """Rename atomically, replacing any existing target."""
        self.will_change()
        found, target = self.find(path), self.folder(to[:-1])
        there = target.names.get(to[-1])
        if isinstance(there, Folder) and there.names:
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), "/".join(to))
        self._change((target, to[-1], found), (self.folder(path[:-1]), path[-1], None))

    # --- Syncing -------------------------------------------------------------------------------------------------

    def sync(self, what: File | Folder) -> None:
        """Make a file's data or a directory's entries durable."""
        self.will_change()
        if self.lies:
            return
        if isinstance(what, File):
            if self.failing_syncs:
                self.failing_syncs -= 1
                self.failed_syncs += 1
                what.fail_to_sync(self.dice)
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            if self.is_full and self.has_quota and self.dice.random() < 0.3:
                what.fail_to_sync(self.dice)
                raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
            what.sync()
            return
        left = []
        for change in self._journal:
            if any(folder is what for folder, _, _ in change):
                _make_last(change)
            else:
                left.append(change)
        self._journal = left

    # --- Crashes ------------------------------------------------------------------------------------------------

    def after_power_cut(self) -> FileSystem:
        """Return the file system as it is after a power failure."""
        for change in self._journal[: self.dice.randrange(len(self._journal) + 1)]:
            _make_last(change)
        return FileSystem(self.dice, self._left(self.root))

    def _left(self, folder: Folder) -> Folder:
        names: dict[str, File | Folder] = {
            name: self._left(what) if isinstance(what, Folder) else what.left(self.dice)
            for name, what in folder.disk.items()
        }
        return Folder(names, dict(names), folder.rows)

    def after_kill(self) -> FileSystem:
        """Return the file system as it is after the process has been killed."""
        copies: dict[int, File | Folder] = {}

        def copy(what: File | Folder) -> File | Folder:
            known = copies.get(id(what))
            if known is None:
                if isinstance(what, File):
                    known = copies[id(what)] = what.copy()
                else:
                    known = copies[id(what)] = folder = Folder(rows=what.rows)
                    folder.names = {name: copy(one) for name, one in what.names.items()}
                    folder.disk = {name: copy(one) for name, one in what.disk.items()}
            return known

        after = FileSystem(self.dice, copy(self.root))  # type: ignore[arg-type]
        after._journal = [
            tuple((copy(folder), name, None if what is None else copy(what)) for folder, name, what in change)  # type: ignore[misc]
            for change in self._journal
        ]
        return after


def _make_last(change: Change) -> None:
    for folder, name, what in change:
        if what is None:
            folder.disk.pop(name, None)
        else:
            folder.disk[name] = what
