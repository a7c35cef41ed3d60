"""The `Engine` on RocksDB.

RocksDB's own log is disabled, because whatever a crash takes from its memtables is replayed from the member's
write-ahead log. It flushes and compacts in its own threads, without the GIL.

The binding's fast iterators (`items`, `keys`, `values`) stop silently at a damaged block, so every read that uses one
confirms the end with a cursor, which has a status. The binding's lower iteration bound sets the upper bound instead,
and cursors on its snapshots see later writes, so neither is used. Its iterators and cursors point to the bytes of
their upper bound without keeping that object alive, so the code that holds one also holds its `high`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from rocksdict import ReadOptions

from dualmode.errors import NoSpaceError
from dualmode.storage.engines import interface
from dualmode.storage.engines.rocksdb.batch import Batch
from dualmode.storage.engines.rocksdb.column_families import Database
from dualmode.storage.engines.rocksdb.memtable_flushing import FlushControl
from dualmode.storage.engines.rocksdb.options import automatic_blob_cutoff, set_blob_cutoff
from dualmode.storage.engines.rocksdb.shared_files import RocksDbFiles
from dualmode.storage.engines.rocksdb.snapshot import RocksDbSnapshot, Walk, check_cursor
from dualmode.storage.engines.rocksdb.table_files import TableFiles
from dualmode.storage.failures import FailureLatch
from dualmode.storage.layout import RECORDS_FROM
from dualmode.storage.read_limits import first, take_values

#: A read with at least this limit is taken for one page of a long listing. It bypasses the block cache, which it would
#: otherwise evict, and reads ahead.
STORE_PAGE_ROWS: Final = 128
STORE_READAHEAD_BYTES: Final = 64 * 1024
#: The read-ahead for scans of all records, such as snapshots.
STORE_WALK_READAHEAD_BYTES: Final = 256 * 1024
#: Below this limit a cursor is faster than an iterator plus the check of its end.
_FEW_ROWS: Final = 32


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


class RocksDbEngine:
    """An open RocksDB database. `Engine` documents its methods."""

    def __init__(self, directory: Path, read_only: bool, failures: FailureLatch, is_brief: bool = False) -> None:
        """Open the database. Unless `read_only`, create it if it is missing and migrate it if its layout is older."""
        self._directory = directory
        self._failures = failures
        self._database = Database.open(directory, read_only, is_brief)
        #: The value that `flush` last gave RocksDB, or None if a manual compaction has set another since.
        self._blob_cutoff: float | None = automatic_blob_cutoff(directory)
        #: Decides when memtables are flushed and whether a batch may be written.
        self.flushing = FlushControl(self._database, directory, failures)
        self._tombstones = self.flushing.tombstones
        self._files = RocksDbFiles(directory, self._database)

    # --- Reading -------------------------------------------------------------------------------------------------

    def get(self, key: bytes, is_reused: bool = True) -> bytes | None:
        family = self._database.main if key < RECORDS_FROM else self._database.records
        try:
            return family.get(key, None, None if is_reused else _uncached())  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        try:
            if max(keys, default=b"") < RECORDS_FROM:
                return self._database.main.get(keys)  # type: ignore[no-any-return]
            if min(keys) >= RECORDS_FROM:
                return self._database.records.get(keys)  # type: ignore[no-any-return]
        except Exception as error:
            raise self._failures.record("read", error) from error
        return [self.get(key) for key in keys]

    def scan(self, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        if low < RECORDS_FROM < high:
            yield from self.scan(low, RECORDS_FROM)
            low = RECORDS_FROM
        cursor = self._cursor(low, high)
        valid, key, value, advance = cursor.valid, cursor.key, cursor.value, cursor.next
        while valid():
            yield key(), value()
            advance()
        check_cursor(cursor, self._failures)

    def rows(self, low: bytes, high: bytes, limit: int) -> list[tuple[bytes, bytes]]:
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
        self, low: bytes, high: bytes, limit: int, row_of: Callable[[bytes], bytes] | None, limit_bytes: int
    ) -> list[bytes]:
        # With `row_of` the read is twice as fast, because the end of the fast iterator can be confirmed.
        if row_of is not None:
            bounds = ReadOptions()
            bounds.set_iterate_upper_bound(high)
            if limit >= STORE_PAGE_ROWS:
                # A client that pages through a range does not read the same page again soon.
                bounds.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
                bounds.set_readahead_size(STORE_READAHEAD_BYTES)
            self._tombstones.note_scan(low, high)
            iterator = self._database.values(low, high, bounds)
            found, is_full = take_values(first(iterator, limit), limit_bytes)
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

    def keys(self, low: bytes, high: bytes, limit: int, is_reused: bool) -> list[bytes]:
        bounds = ReadOptions() if is_reused else _uncached()
        bounds.set_iterate_upper_bound(high)
        self._tombstones.note_scan(low, high)
        found = list(first(self._database.keys(low, high, bounds), limit))
        if len(found) == limit > 0 or self._is_last(found[-1] if found else None, low, high):
            return found
        return [key for key, _ in first(self.scan(low, high), limit)]

    def snapshot(self, walked: tuple[bytes, bytes] | None) -> RocksDbSnapshot:
        walk: Walk | None = None
        if walked is not None:
            low, high = walked
            walk = Walk(low, high, self._database.items(low, high, _for_walk(high)))
        main, records = self._database.all_cursors(ReadOptions() if walk is None else _for_walk())
        return RocksDbSnapshot(main, records, walk, self._failures, self._tombstones)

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
        return self.flushing.can_write

    @property
    def is_flush_behind(self) -> bool:
        return False  # RocksDB slows each write instead.

    @property
    def has_recovered(self) -> bool:
        self.flushing.flush_if_scans_are_slow()
        return self.flushing.has_recovered

    def new_batch(self) -> Batch:
        return self._database.new_batch()

    def write(self, batch: interface.Batch) -> None:
        assert isinstance(batch, Batch)
        size_bytes = batch.size_in_bytes()
        try:
            self._database.write(batch)
        except Exception as error:
            self.flushing.note_refusal()
            raise self._failures.record("write to", error) from error
        if batch.sampled_deletions:
            self._tombstones.note_deletions(batch.sampled_deletions)
        self.flushing.note_written(size_bytes)
        if batch.deleted_rows is not None and batch.range_deletions:
            low, count = batch.deleted_rows
            self._tombstones.note_range_deletion(low, count)
            self.flushing.note_range_deletions(batch.range_deletions)

    def load(self, chunks: Iterable[Iterable[interface.Change]]) -> None:
        files = TableFiles(self._directory)
        for chunk in chunks:
            files.put_all(chunk)
        files.finish()
        if files.paths:
            try:
                self._database.ingest(list(map(str, files.paths)), files.last_key)
            except Exception as error:
                raise self._failures.record("ingest table files into", error) from error

    def flush(self) -> None:
        self.flushing.check_for_flush()
        self.flushing.note_flush()
        try:
            blob_bytes = self._database.property_int_value("rocksdb.total-blob-file-size")
            cutoff = automatic_blob_cutoff(self._directory, blob_bytes)
            if cutoff != self._blob_cutoff:
                set_blob_cutoff(self._database.records, cutoff)
                self._blob_cutoff = cutoff
            self._database.flush(True)
        except Exception as error:
            raise self._failures.record("flush", error) from error

    def compact(self, low: bytes, high: bytes) -> None:
        self.flushing.check_for_flush()
        self._blob_cutoff = None
        try:
            self._database.compact_range(low, high)
        except Exception as error:
            raise self._failures.record("compact", error) from error
        if not self.flushing.has_recovered:  # the binding does not report the errors of a compaction
            raise NoSpaceError(f"cannot compact the store in {self._directory}: no space left on device")

    def memtable_version(self) -> int:
        return int(self._database.property_int_value("rocksdb.current-super-version-number"))

    def flushed_memtable_bytes(self) -> int:
        size_of = self._database.property_int_value
        return int(size_of("rocksdb.size-all-mem-tables") - size_of("rocksdb.cur-size-all-mem-tables"))

    def shared_files(self) -> RocksDbFiles:
        return self._files

    def size_bytes(self) -> int:
        names = ("total-sst-files-size", "total-blob-file-size", "cur-size-all-mem-tables")
        return sum(self._database.property_int_value(f"rocksdb.{name}") or 0 for name in names)

    def manually_compacted_bytes(self) -> int:
        return self._database.record_blob_bytes()

    def close(self) -> None:
        try:
            self._database.close()
        except Exception as error:
            raise self._failures.record("close", error) from error
