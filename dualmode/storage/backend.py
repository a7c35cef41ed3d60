"""Does: rows of bytes in one ordered key space, on disk: RocksDB, through `rocksdict`. Nobody above this knows of it.

What the rest of storage relies on:

- `write` takes a whole batch or nothing, and batches survive in order: after a crash the store holds a prefix of them.
  RocksDB's own log is off: what a crash takes from its memory is replayed from the write-ahead log, which is synced.
- Scans see the store as it was when they began.
- A batch that finds no room is not lost if its writer can name its rows: they are seen here, and written first of all
  when there is room (`postpone`).
- RocksDB flushes and compacts in threads of its own, outside the interpreter's lock.

How rows are read is in `row_reading.py`.
"""

from __future__ import annotations

import os
from pathlib import Path
from time import perf_counter
from typing import Any

from rocksdict import BottommostLevelCompaction, CompactOptions

from dualmode.errors import NoSpaceError, StorageError
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.batch import Batch
from dualmode.storage.changed_rows import PostponedRows
from dualmode.storage.column_families import Database
from dualmode.storage.memtable_flushing import Room
from dualmode.storage.rocksdb import fail
from dualmode.storage.row_reading import StoredRows
from dualmode.storage.wal.files import sync_directory


class Backend(StoredRows):
    """One open store. It belongs to one thread, except that `flush`, `compact` and `View` reads may run beside it."""

    def __init__(self, database: Any, directory: Path) -> None:
        super().__init__(database, directory)
        #: Whether there is room for what is written, and when it is flushed.
        self.room = Room(database, directory)
        #: False while the log lacks what it comes from: the store must not have what a crash may take from the log.
        self.may_write_postponed = True
        #: How long `write` took, with etcd's bounds.
        self.write_seconds = Histogram(exponential_buckets(0.001, 2, 14))

    @classmethod
    def open(cls, directory: str | os.PathLike[str], read_only: bool = False) -> Backend:
        """Opens the store in `directory`, which is made if it is missing (its parent is not).

        Raises `StorageError`, saying what to do, when another process holds it, when it cannot be written, or when
        files are damaged or missing.
        """
        path = Path(directory)
        if read_only and not (path / "CURRENT").exists():
            raise StorageError(f"there is no store in {path}")
        try:
            if not read_only and not path.is_dir():
                path.mkdir(mode=0o700)
            database = Database.open(path, read_only)
            if not read_only:
                sync_directory(path.parent)  # RocksDB syncs what is in its folder, and the folder's own name is ours
        except Exception as error:
            fail("open", path, error)
        return cls(database, path)

    # --- Writing -------------------------------------------------------------------------------------------------

    @property
    def can_write(self) -> bool:
        """Whether a batch is taken now. Ask before making one; cheap while there is room."""
        return self.room.can_write and (self._postponed is None or self._write_postponed())

    @property
    def has_recovered(self) -> bool:
        """Whether the store goes on after it has met a full disk. It does so by itself, some seconds after there is
        room; whoever asks has it write what was postponed."""
        return self.room.has_recovered and (self._postponed is None or self._write_postponed())

    def new_batch(self) -> Batch:
        """An empty batch: `put(key, value)`, `delete(key)`, `delete_range(low, high)`; `write` consumes it."""
        return self._database.new_batch()  # type: ignore[no-any-return]

    def write(self, batch: Batch) -> None:
        """Applies the whole batch, atomically. Raises `NoSpaceError` when the disk is full, which may not have shown
        before (a quota): nothing has happened then, but the batch is lost. After another `StorageError` the store in
        memory is not to be trusted."""
        if self._postponed is not None:
            raise NoSpaceError(f"the store in {self.directory} has something to write before, and no room for it")
        self._write(batch)

    def _write(self, batch: Batch) -> None:
        began, size_bytes = perf_counter(), batch.size_in_bytes()
        try:
            self._database.write(batch)
        except Exception as error:
            self.room.note_refusal()
            fail("write to", self.directory, error)
        self.room.note_written(size_bytes)
        self.write_seconds.observe(perf_counter() - began)

    def postpone(self, rows: PostponedRows) -> None:
        """Takes what a refused batch does all the same. It is seen from now on, and written before anything else."""
        assert self._postponed is None, "nothing is written before `can_write` says so"
        self._postponed = rows

    def _write_postponed(self) -> bool:
        postponed = self._postponed
        assert postponed is not None
        if not self.may_write_postponed:
            return False
        batch = self.new_batch()
        postponed.write_to(batch)
        try:
            self._write(batch)
        except NoSpaceError:
            return False
        self._postponed = None  # from now on a flush, which may come from another thread, has it too
        return True

    def flush(self) -> None:
        """Blocks until everything written so far is on the disk and synced. Gives up the interpreter's lock. Raises
        `NoSpaceError` when there is no room, and nothing has changed then."""
        self._check_for_flush()
        try:
            self._database.flush(True)
        except Exception as error:
            fail("flush", self.directory, error)

    def take_in(self, records: list[Path], others: list[Path]) -> None:
        """Blocks until these tables (`table_files.py`) are in the store, above its other rows, and on the disk: first
        those of records. Their files are gone then. Raises `StorageError`."""
        try:
            self._database.take_in(list(map(str, records)), list(map(str, others)))
        except Exception as error:
            fail("take tables into", self.directory, error)

    def compact(self, low: bytes, high: bytes) -> None:
        """Blocks until RocksDB has dropped what was deleted between the two keys. Gives up the interpreter's lock.
        Raises `NoSpaceError` as `flush` does; of errors on the way the binding does not tell."""
        self._check_for_flush()
        options = CompactOptions()
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        options.set_exclusive_manual_compaction(False)
        try:
            self._database.compact_range(low, high, options)
        except Exception as error:
            fail("compact", self.directory, error)

    def _check_for_flush(self) -> None:
        if self._postponed is not None:
            raise NoSpaceError(f"the store in {self.directory} waits for room to write what it has been given")
        self.room.check_for_flush()

    def size_bytes(self) -> int:
        """What RocksDB holds in files and memory, as it estimates it."""
        names = ("total-sst-files-size", "total-blob-file-size", "cur-size-all-mem-tables")
        return sum(self._database.property_int_value(f"rocksdb.{name}") or 0 for name in names)

    def close(self) -> None:
        """Flushes and lets go of the directory."""
        try:
            self._database.close()
        except Exception as error:
            fail("close", self.directory, error)
