"""The backend: an ordered key space of byte rows on disk, stored in RocksDB.

The rest of the storage package relies on these guarantees:

- `write` is atomic, and after a crash the store holds a prefix of the written batches. RocksDB's own log is
  disabled, because whatever a crash takes from its memtables is replayed from the member's write-ahead log.
- A scan sees the store as it was when the scan began.
- A batch refused by a full disk is not lost if its writer passes the rows to `postpone`. Reads see them, and they
  are written before anything else once there is space.
- RocksDB flushes and compacts in its own threads, without the GIL.

The binding's fast iterators (`items`, `keys`, `values`) stop silently at a damaged block, so every read that uses one
confirms the end with a cursor, which has a status. The binding's lower iteration bound sets the upper bound instead,
and cursors on its snapshots see later writes, so neither is used. Its iterators and cursors point to the bytes of
their upper bound without keeping that object alive, so the code that holds one also holds its `high`.
"""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from time import perf_counter
from typing import Any, Final, Protocol, TypeVar

from rocksdict import ReadOptions

from dualmode.errors import CorruptionError, NoSpaceError, StorageError
from dualmode.runtime.directories import sync_directory
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.changed_rows import PostponedRows
from dualmode.storage.engines.rocksdb.batch import Batch
from dualmode.storage.engines.rocksdb.column_families import Database
from dualmode.storage.engines.rocksdb.memtable_flushing import FlushControl
from dualmode.storage.engines.rocksdb.options import RECORDS_FROM
from dualmode.storage.failures import FailureLatch, classify, corruption
from dualmode.storage.view import View, Walk, check_cursor

#: The number of values that are read between two checks of a byte limit.
_MEASURED_ROWS: Final = 64
#: A read with at least this limit is taken for one page of a long listing. It bypasses the block cache, which it would
#: otherwise evict, and reads ahead.
STORE_PAGE_ROWS: Final = 128
STORE_READAHEAD_BYTES: Final = 64 * 1024
#: The read-ahead for scans of all records, such as snapshots.
STORE_WALK_READAHEAD_BYTES: Final = 256 * 1024
#: Below this limit a cursor is faster than an iterator plus the check of its end.
_FEW_ROWS: Final = 32
#: The number of keys that are counted at a time.
_CHUNK_ROWS: Final = 256

Item = TypeVar("Item")


def first(rows: Iterator[Item], limit: int) -> Iterator[Item]:
    """Return the first `limit` items (0: all). The limit may exceed `sys.maxsize`, which some clients use for "all"."""
    return islice(rows, min(limit or sys.maxsize, sys.maxsize))


def _take_values(values: Iterator[bytes], limit_bytes: int) -> tuple[list[bytes], bool]:
    """Return values until they total `limit_bytes`, and whether that limit was reached."""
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


def _uncached() -> ReadOptions:
    options = ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
    return options


def _for_scan(low: bytes, high: bytes) -> ReadOptions:
    # Scans of records are not repeated soon, and would evict the indexes and history rows that lookups need.
    options = _uncached() if low >= RECORDS_FROM else ReadOptions()
    options.set_iterate_upper_bound(high)
    return options


def _for_walk(high: bytes | None = None) -> ReadOptions:
    options = _uncached()
    options.set_readahead_size(STORE_WALK_READAHEAD_BYTES)
    if high is not None:
        options.set_iterate_upper_bound(high)
    return options


def _values(rows: Iterator[tuple[bytes, bytes]]) -> Iterator[bytes]:
    for _, value in rows:
        yield value


class Reader(Protocol):
    """Point reads and bounded scans of the current store (`Backend`) or of an earlier state (`View`).

    Scans return the rows in [low, high) in key order. Every read raises `StorageError` if the data is damaged or cannot
    be read.
    """

    @property
    def directory(self) -> Path: ...

    def get(self, key: bytes) -> bytes | None:
        """Return the value of one row, or None if it does not exist."""

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate lazily over the rows in [low, high)."""

    def rows(self, low: bytes, high: bytes, limit: int = 0) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows (0: all) in [low, high)."""

    def report_corruption(self, detail: str) -> CorruptionError:
        """Record that the store's contents are inconsistent, which stops the member, and return the error to raise."""


def has_data_files(directory: Path) -> bool:
    """Return whether `directory` holds RocksDB table or blob files."""
    return directory.is_dir() and any(name.endswith((".sst", ".blob")) for name in os.listdir(directory))


class Backend:
    """An open store. One thread owns it, but `flush`, `compact` and reads of a `View` may run in others.

    Only `scan` accepts bounds on both sides of `RECORDS_FROM`.
    """

    def __init__(self, database: Any, directory: Path, read_only: bool = False) -> None:
        self.directory = directory
        self._failures = FailureLatch(directory, persists=not read_only)
        self._database = database
        self._database_get = database.get
        #: Rows that reads see but that are still waiting for disk space.
        self._postponed: PostponedRows | None = None
        #: Decides when memtables are flushed and whether a batch may be written.
        self.flushing = FlushControl(database, directory, self._failures)
        self._tombstones = self.flushing.tombstones
        #: The duration of `write`, in etcd's histogram buckets.
        self.write_seconds = Histogram(exponential_buckets(0.001, 2, 14))
        #: An object to which only the open store and its open views refer. Compiled classes have no weak references.
        self._usage: object = set()
        self._find_usage: Callable[[], object] = weakref.ref(self._usage)

    @classmethod
    def open(cls, directory: str | os.PathLike[str], read_only: bool = False) -> Backend:
        """Open the store in `directory`. Unless `read_only`, create it if there is none, and migrate an older layout.

        The parent directory must exist. Raises `CorruptionError` if files are damaged or missing, `InUseError` if
        another process has the store open, and `StorageError` for other failures.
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
                sync_directory(path.parent)  # RocksDB syncs the directory's contents, but not its name
        except Exception as error:
            raise classify("open the store in", path, error) from error
        return cls(database, path, read_only)

    def report_corruption(self, detail: str) -> CorruptionError:
        """Record that the store's contents are inconsistent, which stops the member, and return the error to raise."""
        return self._failures.report_corruption(detail)

    # --- Reading -------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """Return the value of one row, or None if it does not exist."""
        postponed = self._postponed
        if postponed is not None and postponed.covers(key):
            return postponed.get(key)
        try:
            return self._database_get(key)  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error

    def get_once(self, key: bytes) -> bytes | None:
        """Return what `get` does, for a row that will not be read again soon. Its block is not cached."""
        if self._postponed is not None:
            return self.get(key)
        try:
            return self._database.get(key, _uncached())  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of several rows, faster than separate reads."""
        if self._postponed is not None:
            return [self.get(key) for key in keys]
        try:
            return self._database.get_many(keys)  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate lazily over the rows in [low, high)."""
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
        """Return the first `limit` rows (0: all) in [low, high)."""
        if self._postponed is not None:
            return list(first(self.scan(low, high), limit))
        if not 0 < limit < _FEW_ROWS:
            # The iterator is three times as fast as a cursor, but its end has to be confirmed.
            self._tombstones.note_scan(low, high)
            bounds = _for_scan(low, high)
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
        """Return the values of the first `limit` rows (0: all) in [low, high). This is the hot path of Range.

        `row_of` derives a row's key from its value. With it the read is twice as fast, because the end of the fast
        iterator can be confirmed, and may stop early once the values total `limit_bytes`.
        """
        if self._postponed is not None:
            return _take_values(_values(first(self.scan(low, high), limit)), limit_bytes)[0]
        if row_of is not None:
            bounds = ReadOptions()
            bounds.set_iterate_upper_bound(high)
            if limit >= STORE_PAGE_ROWS:
                # A client that pages through a range does not read the same page again soon.
                bounds.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
                bounds.set_readahead_size(STORE_READAHEAD_BYTES)
            self._tombstones.note_scan(low, high)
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
        """Return whether `row` is the last row below `high`, or, if `row` is None, whether [low, high) is empty."""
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
        """Iterate lazily over the keys in [low, high), without copying their values."""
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
        """Return the number of rows in [low, high)."""
        return self.count_page(low, high, 0)[0]

    def first_keys(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        """Return the keys of the first `limit` rows in [low, high), three times as fast as `rows`."""
        if self._postponed is not None:
            return list(islice(self.keys(low, high), limit))
        bounds = ReadOptions()
        bounds.set_iterate_upper_bound(high)
        self._tombstones.note_scan(low, high)
        found = list(islice(self._database.keys(low, high, bounds), limit))
        if len(found) < limit and not self._is_last(found[-1] if found else None, low, high):
            return list(islice(self.keys(low, high), limit))
        return found

    def count_page(self, low: bytes, high: bytes, limit: int) -> tuple[int, bytes | None]:
        """Count up to `limit` rows (0: all) in [low, high), bypassing the block cache.

        Returns the count and, if more rows may follow, the last key counted.
        """
        if self._postponed is not None:
            keys = list(first(self.keys(low, high), limit))
            return len(keys), keys[-1] if len(keys) == limit > 0 else None
        bounds = _uncached()
        bounds.set_iterate_upper_bound(high)
        self._tombstones.note_scan(low, high)
        iterator = first(self._database.keys(low, high, bounds), limit)
        number, last = 0, None
        while chunk := list(islice(iterator, _CHUNK_ROWS)):
            number += len(chunk)
            last = chunk[-1]
        if number == limit > 0:
            return number, last
        return number if self._is_last(last, low, high) else sum(1 for _ in self.keys(low, high)), None

    def view(self, walked: tuple[bytes, bytes] | None = None, has_twin: bool = False) -> View:
        """Return a consistent snapshot of the store. Close it soon, because it keeps old data alive.

        `walked` is an interval that the caller will read completely and in order; it is read ahead and bypasses the
        block cache. `has_twin` adds a second view of the same state as `View.twin`.
        """
        twin = self.view() if has_twin else None
        walk: Walk | None = None
        if walked is not None:
            low, high = walked
            walk = Walk(low, high, self._database.items(low, high, _for_walk(high)))
        main, records = self._database.all_cursors(ReadOptions() if walk is None else _for_walk())
        return View(
            main, records, self.directory, self._failures, self._postponed, twin, walk, self._usage, self._tombstones
        )

    def _cursor(self, low: bytes, high: bytes) -> Any:
        self._tombstones.note_scan(low, high)
        bounds = _for_scan(low, high)
        try:
            return self._database.cursor(low, high, bounds)
        except Exception as error:
            raise self._failures.record("read", error) from error

    # --- Writing -------------------------------------------------------------------------------------------------

    @property
    def can_write(self) -> bool:
        """Whether a batch would be accepted now. Check this before building one; it is cheap unless space is low."""
        return self.flushing.can_write and (self._postponed is None or self._write_postponed())

    @property
    def has_recovered(self) -> bool:
        """Whether the store accepts writes, which it does not for a few seconds after running out of disk space.

        Reading this writes any postponed rows, and starts a flush that scans have made due. It raises `StorageError`
        once the store has found corruption or a fatal I/O error, in any thread; the member polls it and exits.
        """
        self.flushing.flush_if_scans_are_slow()
        return self.flushing.has_recovered and (self._postponed is None or self._write_postponed())

    def new_batch(self) -> Batch:
        """Return an empty batch for `write`."""
        return self._database.new_batch()  # type: ignore[no-any-return]

    def write(self, batch: Batch) -> None:
        """Apply the batch atomically, consuming it.

        Raises `NoSpaceError` if the disk is full, which a file system quota can cause without warning; the store is
        then unchanged. After any other `StorageError` the store must not be used.
        """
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
        if batch.sampled_deletions:
            self._tombstones.note_deletions(batch.sampled_deletions)
        self.flushing.note_written(size_bytes)
        self.write_seconds.observe(perf_counter() - began)

    def postpone(self, rows: PostponedRows) -> None:
        """Accept the rows of a batch that a full disk refused. Reads see them, and they are written first."""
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
        self._postponed = None  # from here on, a flush in another thread includes these rows
        return True

    def flush(self) -> None:
        """Block, without the GIL, until everything written so far is durable.

        Raises `NoSpaceError`, with the store unchanged, if the disk is full.
        """
        self._check_for_flush()
        self.flushing.note_flush()
        try:
            self._database.flush(True)
        except Exception as error:
            raise self._failures.record("flush", error) from error

    def ingest(self, records: list[Path], others: list[Path]) -> None:
        """Move table files (see `table_files.py`) into the store durably. Their rows override existing ones.

        `records` go to the records family, then `others` to the main family. Raises `StorageError`.
        """
        try:
            self._database.ingest(list(map(str, records)), list(map(str, others)))
        except Exception as error:
            raise self._failures.record("ingest table files into", error) from error

    def compact(self, low: bytes, high: bytes) -> None:
        """Block, without the GIL, until the space of deleted rows in [low, high) is reclaimed.

        Raises `NoSpaceError` if the disk is full and `CorruptionError` if a file is damaged.
        """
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

    def memtable_version(self) -> int:
        """Return a number that changes whenever the set of memtables does, and sometimes in between."""
        return int(self._database.property_int_value("rocksdb.current-super-version-number"))

    def flushed_memtable_bytes(self) -> int:
        """Return the size of the memtables that are only in memory because views refer to them."""
        size_of = self._database.property_int_value
        return int(size_of("rocksdb.size-all-mem-tables") - size_of("rocksdb.cur-size-all-mem-tables"))

    def size_bytes(self) -> int:
        """Return RocksDB's estimate of the bytes in its files and memtables."""
        names = ("total-sst-files-size", "total-blob-file-size", "cur-size-all-mem-tables")
        return sum(self._database.property_int_value(f"rocksdb.{name}") or 0 for name in names)

    def blob_bytes(self) -> int:
        """Return the size of the records' blob files, including the deleted values in them."""
        return self._database.record_blob_bytes()  # type: ignore[no-any-return]

    @property
    def is_in_use(self) -> bool:
        """Whether the store or any of its views is open. Its files must stay until then: views open them lazily."""
        return self._find_usage() is not None

    def close(self) -> None:
        """Flush the store and release its directory. Open views can still be read."""
        self._usage = None
        try:
            self._database.close()
        except Exception as error:
            raise self._failures.record("close", error) from error
