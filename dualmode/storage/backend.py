"""Does: rows of bytes in one ordered key space, on disk: RocksDB, through `rocksdict`. Nobody above this knows of it.

What the rest of storage relies on:

- `write` takes a whole batch or nothing, and batches survive in order: after a crash the store holds a prefix of them.
  RocksDB's own log is off: what a crash takes from its memory is replayed from the write-ahead log, which is synced.
- Scans see the store as it was when they began.
- A batch that finds no room is not lost if its writer can name its rows: they are seen here, and written first of all
  when there is room (`postpone`).
- RocksDB flushes and compacts in threads of its own, outside the interpreter's lock.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from time import perf_counter
from typing import Any, Final, Protocol, TypeVar

from rocksdict import ReadOptions

from dualmode.errors import CorruptionError, NoSpaceError, StorageError
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.batch import Batch
from dualmode.storage.changed_rows import PostponedRows
from dualmode.storage.column_families import Database
from dualmode.storage.failures import FailureLatch, classify, corruption
from dualmode.storage.memtable_flushing import FlushControl
from dualmode.storage.rocksdb import RECORDS_FROM
from dualmode.storage.view import View, Walk, check_cursor
from dualmode.storage.wal.files import sync_directory

#: Rows that are read before anybody looks how long they are: a megabyte, where they are longest.
_MEASURED_ROWS: Final = 64
#: From so many rows on a read with a limit is one page of a larger walk, which would push everything else out of the
#: cache; and what it reads of a file at a time.
STORE_PAGE_ROWS: Final = 128
STORE_READAHEAD_BYTES: Final = 64 * 1024
#: The same for who reads everything, as a snapshot does.
STORE_WALK_READAHEAD_BYTES: Final = 256 * 1024
#: Of fewer rows a cursor gives the first ones sooner than it is seen that they are the last.
_FEW_ROWS: Final = 32
#: Keys that are counted at a time.
_CHUNK_ROWS: Final = 256

Item = TypeVar("Item")


def first(rows: Iterator[Item], limit: int) -> Iterator[Item]:
    """The first `limit` of them (0: all). A limit may lie above C's largest number: clients say "all" with that, and
    who wants to know whether there is more asks for one more."""
    return islice(rows, min(limit or sys.maxsize, sys.maxsize))


def _take_values(values: Iterator[bytes], limit_bytes: int) -> tuple[list[bytes], bool]:
    """(all of them, False), or (those that have so many bytes, True)."""
    if limit_bytes == sys.maxsize:
        return list(values), False
    found: list[bytes] = []
    left_bytes = limit_bytes
    while chunk := list(islice(values, _MEASURED_ROWS)):
        found += chunk
        left_bytes -= sum(map(len, chunk))
        if left_bytes <= 0:
            return found, True
    return found, False


def _for_walk(high: bytes | None = None) -> ReadOptions:
    options = ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
    options.set_readahead_size(STORE_WALK_READAHEAD_BYTES)
    if high is not None:
        options.set_iterate_upper_bound(high)
    return options


def _values(rows: Iterator[tuple[bytes, bytes]]) -> Iterator[bytes]:
    for _, value in rows:
        yield value


class Reader(Protocol):
    """Point reads and bounded scans, on the store as it is (`Backend`) or as it was (`View`).

    All scans give the rows with low <= key < high in key order. All reads raise `StorageError` when the disk does not
    give back what was written.
    """

    @property
    def directory(self) -> Path: ...

    def get(self, key: bytes) -> bytes | None:
        """The value of one row, None when there is none."""

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows, read as they are asked for."""

    def rows(self, low: bytes, high: bytes, limit: int = 0) -> list[tuple[bytes, bytes]]:
        """The first `limit` rows (0: all)."""

    def keys(self, low: bytes, high: bytes) -> Iterator[bytes]:
        """The keys, read as they are asked for."""

    def report_corruption(self, detail: str) -> CorruptionError:
        """Record that the store's contents are inconsistent, which stops the member, and return the error to raise."""


def has_data_files(directory: Path) -> bool:
    """Return whether `directory` holds RocksDB table or blob files."""
    return directory.is_dir() and any(name.endswith((".sst", ".blob")) for name in os.listdir(directory))


class Backend:
    """It belongs to one thread, except that `flush`, `compact` and `View` reads may run concurrently."""

    def __init__(self, database: Any, directory: Path, read_only: bool = False) -> None:
        self.directory = directory
        self._failures = FailureLatch(directory, persists=not read_only)
        self._database = database
        self._database_get = database.get
        #: What is seen and not written yet.
        self._postponed: PostponedRows | None = None
        #: Whether there is room for what is written, and when it is flushed.
        self.flushing = FlushControl(database, directory, self._failures)
        #: How long `write` took, with etcd's bounds.
        self.write_seconds = Histogram(exponential_buckets(0.001, 2, 14))

    @classmethod
    def open(cls, directory: str | os.PathLike[str], read_only: bool = False) -> Backend:
        """Opens the store in `directory`, which is made if it is missing (its parent is not).

        Raises `StorageError`, saying what to do, when another process holds it, when it cannot be written, or when
        files are damaged or missing.
        """
        path = Path(directory)
        if not (path / "CURRENT").exists():
            if has_data_files(path):  # RocksDB would create an empty database and delete them
                raise corruption(path / "CURRENT", "the file is missing")
            if read_only:
                raise StorageError(f"there is no store in {path}")
        try:
            if not read_only and not path.is_dir():
                path.mkdir(mode=0o700)
            database = Database.open(path, read_only)
            if not read_only:
                sync_directory(
                    path.parent
                )  # RocksDB syncs what is in its directory, and the directory's own name is own_ids
        except Exception as error:
            raise classify("open the store in", path, error) from error
        return cls(database, path, read_only)

    def report_corruption(self, detail: str) -> CorruptionError:
        """Record that the store's contents are inconsistent, which stops the member, and return the error to raise."""
        return self._failures.report_corruption(detail)

    # --- Reading -------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """The value of one row, None when there is none."""
        postponed = self._postponed
        if postponed is not None and postponed.decides(key):
            return postponed.get(key)
        try:
            return self._database_get(key)  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """The values of several rows, for less than as many single reads."""
        if self._postponed is not None:
            return [self.get(key) for key in keys]
        try:
            return self._database.get_many(keys)  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows with low <= key < high, in order, read as they are asked for."""
        postponed = self._postponed
        return self._stored(low, high) if postponed is None else postponed.scan(low, high, self._stored)

    def _stored(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        if low < RECORDS_FROM < high:
            yield from self._stored(low, RECORDS_FROM)
            low = RECORDS_FROM
        cursor = self._cursor(low, high)
        valid, key, value, advance = cursor.valid, cursor.key, cursor.value, cursor.next
        while valid():
            yield key(), value()
            advance()
        check_cursor(cursor, self._failures)

    def rows(self, low: bytes, high: bytes, limit: int = 0) -> list[tuple[bytes, bytes]]:
        """The first `limit` rows (0: all) with low <= key < high."""
        if self._postponed is not None:
            return list(first(self.scan(low, high), limit))
        if not 0 < limit < _FEW_ROWS:
            # The binding's iterator takes a third of the time, but may end early at a damaged block and say nothing.
            bounds = ReadOptions()
            bounds.set_iterate_upper_bound(high)
            read: list[tuple[bytes, bytes]] = list(first(self._database.items(low, high, bounds), limit))
            if len(read) == limit > 0 or self._is_last(read[-1][0] if read else None, low, high):
                return read
        cursor = self._cursor(low, high)
        valid, key, value, advance = cursor.valid, cursor.key, cursor.value, cursor.next
        found: list[tuple[bytes, bytes]] = []
        while valid():
            found.append((key(), value()))
            if len(found) == limit:
                return found
            advance()
        check_cursor(cursor, self._failures)
        return found

    def values(
        self,
        low: bytes,
        high: bytes,
        limit: int = 0,
        row_of: Callable[[bytes], bytes] | None = None,
        limit_bytes: int = sys.maxsize,
    ) -> list[bytes]:
        """The values of the first `limit` rows (0: all) with low <= key < high: the hot path of a Range. With `row_of`
        there are no more of them once they have `limit_bytes`.

        Where a value tells its row key (`row_of`) they are read at half the price, by the binding's own iterator. It
        may end early at a damaged block and say nothing, so a cursor looks whether there is more behind its last row.
        """
        if self._postponed is not None:
            return _take_values(_values(first(self.scan(low, high), limit)), limit_bytes)[0]
        if row_of is not None:
            bounds = ReadOptions()
            bounds.set_iterate_upper_bound(high)
            if limit >= STORE_PAGE_ROWS:
                # Who reads page by page does not come back soon: it is read in larger chunks, and past the cache.
                bounds.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
                bounds.set_readahead_size(STORE_READAHEAD_BYTES)
            iterator = self._database.values(low, high, bounds)
            found, is_full = _take_values(first(iterator, limit), limit_bytes)
            if (
                is_full
                or (len(found) == limit and limit)
                or self._is_last(row_of(found[-1]) if found else None, low, high)
            ):
                return found
        return self._values_by_cursor(low, high, limit)

    def _is_last(self, row: bytes | None, low: bytes, high: bytes) -> bool:
        """Whether nothing follows `row` (None: whether there is nothing at all), as a cursor sees it."""
        cursor = self._cursor(low if row is None else row, high)
        if row is not None:
            if not cursor.valid() or cursor.key() != row:
                return False
            cursor.next()
        if cursor.valid():
            return False
        check_cursor(cursor, self._failures)
        return True

    def _values_by_cursor(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        cursor = self._cursor(low, high)
        valid, value, advance = cursor.valid, cursor.value, cursor.next
        found: list[bytes] = []
        append = found.append
        while valid():
            append(value())
            if len(found) == limit:
                return found
            advance()
        check_cursor(cursor, self._failures)
        return found

    def keys(self, low: bytes, high: bytes) -> Iterator[bytes]:
        """The keys with low <= key < high; values are not copied."""
        if self._postponed is not None:
            for row, _ in self.scan(low, high):
                yield row
            return
        cursor = self._cursor(low, high)
        valid, key, advance = cursor.valid, cursor.key, cursor.next
        while valid():
            yield key()
            advance()
        check_cursor(cursor, self._failures)

    def count(self, low: bytes, high: bytes) -> int:
        """How many rows have low <= key < high."""
        return self.count_some(low, high, 0)[0]

    def some_keys(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        """The keys of the first `limit` rows with low <= key < high, at a third of the price of `rows`."""
        if self._postponed is not None:
            return list(islice(self.keys(low, high), limit))
        bounds = ReadOptions()
        bounds.set_iterate_upper_bound(high)
        found = list(islice(self._database.keys(low, high, bounds), limit))
        if len(found) < limit and not self._is_last(found[-1] if found else None, low, high):
            return list(islice(self.keys(low, high), limit))
        return found

    def count_some(self, low: bytes, high: bytes, limit: int) -> tuple[int, bytes | None]:
        """(how many of the first `limit` rows, 0: of all, have low <= key < high; the last one when there may be more).

        Read as `values` are; past the cache, since it may be everything."""
        if self._postponed is not None:
            keys = list(first(self.keys(low, high), limit))
            return len(keys), keys[-1] if len(keys) == limit > 0 else None
        bounds = ReadOptions()
        bounds.set_iterate_upper_bound(high)
        bounds.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
        iterator = first(self._database.keys(low, high, bounds), limit)
        number, last = 0, None
        while chunk := list(islice(iterator, _CHUNK_ROWS)):
            number += len(chunk)
            last = chunk[-1]
        if number == limit > 0:
            return number, last
        return number if self._is_last(last, low, high) else sum(1 for _ in self.keys(low, high)), None

    def view(self, walked: tuple[bytes, bytes] | None = None, has_twin: bool = False) -> View:
        """A consistent snapshot of the store as it is now; close it soon, it caches old versions alive.

        Who will read all rows of an interval (low, high), in order, names it with `walked`: they are read ahead then,
        and past the cache. Nothing is written between the staging of a view and of its twin.
        """
        twin = self.view() if has_twin else None
        if walked is None:
            main, records = self._database.all_cursors(ReadOptions())
            return View(main, records, self.directory, self._failures, self._postponed, twin)
        low, high = walked
        rows = self._database.items(low, high, _for_walk(high))
        main, records = self._database.all_cursors(_for_walk())
        return View(main, records, self.directory, self._failures, self._postponed, twin, Walk(low, high, rows))

    def _cursor(self, low: bytes, high: bytes) -> Any:
        bounds = ReadOptions()
        bounds.set_iterate_upper_bound(high)
        try:
            return self._database.cursor(low, high, bounds)
        except Exception as error:
            raise self._failures.record("read", error) from error

    # --- Writing -------------------------------------------------------------------------------------------------

    @property
    def can_write(self) -> bool:
        """Whether a batch is taken now. Ask before staging one; cheap while there is room."""
        return self.flushing.can_write and (self._postponed is None or self._write_postponed())

    @property
    def has_recovered(self) -> bool:
        """Whether the store goes on after it has met a full disk. It does so by itself, some seconds after there is
        room; whoever asks has it write what was postponed."""
        return self.flushing.has_recovered and (self._postponed is None or self._write_postponed())

    def new_batch(self) -> Batch:
        """An empty batch: `put(key, value)`, `delete(key)`, `delete_range(low, high)`; `write` consumes it."""
        return self._database.new_batch()  # type: ignore[no-any-return]

    def write(self, batch: Batch) -> None:
        """Applies the whole batch, atomically. Raises `NoSpaceError` when the disk is full, which may not have shown
        before (a quota): nothing has happened then, but the batch is lost. After another `StorageError` the store in
        memory is not to be trusted."""
        if self._postponed is not None:
            raise NoSpaceError(
                f"cannot write to the store in {self.directory}: an earlier write is waiting for disk space"
            )
        self._write(batch)

    def _write(self, batch: Batch) -> None:
        began, size_bytes = perf_counter(), batch.size_in_bytes()
        try:
            self._database.write(batch)
        except Exception as error:
            self.flushing.note_refusal()
            raise self._failures.record("write to", error) from error
        self.flushing.note_written(size_bytes)
        self.write_seconds.observe(perf_counter() - began)

    def postpone(self, rows: PostponedRows) -> None:
        """Takes what a refused batch does all the same. It is seen from now on, and written before anything else."""
        assert self._postponed is None, "callers check `can_write` first"
        self._postponed = rows

    def _write_postponed(self) -> bool:
        postponed = self._postponed
        assert postponed is not None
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
            raise self._failures.record("flush", error) from error

    def take_in(self, records: list[Path], others: list[Path]) -> None:
        """Blocks until these tables (`table_files.py`) are in the store, above its other rows, and on the disk: first
        those of records. Their files are gone then. Raises `StorageError`."""
        try:
            self._database.take_in(list(map(str, records)), list(map(str, others)))
        except Exception as error:
            raise self._failures.record("ingest table files into", error) from error

    def compact(self, low: bytes, high: bytes) -> None:
        """Blocks until RocksDB has dropped what was deleted between the two keys. Gives up the interpreter's lock.
        Raises `NoSpaceError` as `flush` does; of errors on the way the binding does not tell."""
        self._check_for_flush()
        try:
            self._database.compact_range(low, high)
        except Exception as error:
            raise self._failures.record("compact", error) from error
        if not self.flushing.has_recovered:  # the binding does not report the errors of a compaction
            raise NoSpaceError(f"cannot compact the store in {self.directory}: no space left on device")

    def _check_for_flush(self) -> None:
        if self._postponed is not None:
            raise NoSpaceError(
                f"cannot flush the store in {self.directory}: an earlier write is waiting for disk space"
            )
        self.flushing.check_for_flush()

    def size_bytes(self) -> int:
        """What RocksDB holds in files and memory, as it estimates it."""
        names = ("total-sst-files-size", "total-blob-file-size", "cur-size-all-mem-tables")
        return sum(self._database.property_int_value(f"rocksdb.{name}") or 0 for name in names)

    def close(self) -> None:
        """Flushes and lets go of the directory."""
        try:
            self._database.close()
        except Exception as error:
            raise self._failures.record("close", error) from error
