"""One RocksDB database whose rows are divided between two column families by key.

Records (the rows from `RECORDS_FROM` on) are appended in revision order. In a family of their own they are written to
disk once. Mixed with the other rows they would be rewritten by RocksDB's compactions, which doubles the disk traffic.
A scan reads one family, so its bounds must not lie on both sides of `RECORDS_FROM`.

After a crash both families must reflect the same batch, so they are always flushed together. The binding can only flush
one family, but RocksDB flushes all of them atomically when one is full or is compacted manually. A third family,
`marks`, exists to trigger that: writing a large row to it starts a flush, and compacting it waits for one.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Any, Final

from rocksdict import IngestExternalFileOptions, ReadOptions

from dualmode.errors import StorageError
from dualmode.storage.engines.rocksdb.batch import Batch, RecordFamily
from dualmode.storage.engines.rocksdb.migration import check_has_records, migrate, needs_migration
from dualmode.storage.engines.rocksdb.options import (
    MARKS_MEMTABLE_BYTES,
    RECORDS,
    TRIGGER_ROW,
    Families,
    compact_fully,
    flush_atomically,
    memtable_filter_option,
    open_families,
    raise_memtable_limit,
)
from dualmode.storage.failures import corruption
from dualmode.storage.layout import RECORDS_FROM

_LARGE_VALUE: Final = bytes(2 * MARKS_MEMTABLE_BYTES)
#: The search for one end of a gap gives up after this many deleted or overwritten rows, because it occupies the caller.
_GAP_SEARCH_ROWS: Final = 200_000


class _UnmigratedRecords:
    """A stand-in for the records family of an unmigrated store that was opened read-only."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def get(self, key: object, default: object = None, options: object = None) -> Any:
        raise self._error()

    def iter(self, options: object) -> Any:
        raise self._error()

    def items(self, from_key: bytes, read_opt: object) -> Any:
        raise self._error()

    def keys(self, from_key: bytes, read_opt: object) -> Any:
        raise self._error()

    def values(self, from_key: bytes, read_opt: object) -> Any:
        raise self._error()

    def property_int_value(self, name: str) -> int:
        return 0

    def _error(self) -> StorageError:
        return StorageError(f"the store in {self._directory} has an older layout; start the member once to migrate it")


class Database:
    """An open database. Its methods raise the binding's exceptions unchanged."""

    def __init__(self, main: Any, records: Any, marks: Any) -> None:
        """`marks` is None if the database is read-only."""
        self.main = main
        self.records = records
        self._marks = marks
        #: Serializes writes to the marks family.
        self._flushing = Lock()
        self._record_family = RecordFamily(None if marks is None else main.get_column_family_handle(RECORDS))

    @classmethod
    def open(cls, directory: Path, read_only: bool, is_brief: bool = False) -> Database:
        """Open the database. Unless `read_only`, create it if it is missing and migrate it if its layout is older."""
        families = open_families(directory, read_only, is_brief)
        try:
            _check_blob_files(directory, families)
            check_has_records(directory, families)
            if read_only:
                records = _UnmigratedRecords(directory) if needs_migration(families) else families.records
                return cls(families.main, records, None)
            raise_memtable_limit(families.main)
            if needs_migration(families):
                migrate(directory, families)
            raise_memtable_limit(families.records)
            return cls(families.main, families.records, families.marks)
        finally:
            families.release()  # the traceback of a failure would otherwise keep the directory locked

    # --- Reading -------------------------------------------------------------------------------------------------

    def items(self, low: bytes, high: bytes, options: ReadOptions) -> Iterator[tuple[bytes, bytes]]:
        """Return the binding's fast iterator over the rows in [low, high). `options` must have `high` as upper bound.

        The iterator stops silently at a damaged block, so the caller must confirm the end with a cursor.
        """
        return self._family(low, high).items(from_key=low, read_opt=options)  # type: ignore[no-any-return]

    def keys(self, low: bytes, high: bytes, options: ReadOptions) -> Iterator[bytes]:
        """Return the keys that `items` would, with the same caveat."""
        return self._family(low, high).keys(from_key=low, read_opt=options)  # type: ignore[no-any-return]

    def values(self, low: bytes, high: bytes, options: ReadOptions) -> Iterator[bytes]:
        """Return the values that `items` would, with the same caveat."""
        return self._family(low, high).values(from_key=low, read_opt=options)  # type: ignore[no-any-return]

    def cursor(self, low: bytes, high: bytes, options: ReadOptions) -> Any:
        """Return a cursor positioned at `low`. `options` must have `high` as upper bound."""
        cursor = self._family(low, high).iter(options)
        cursor.seek(low)
        return cursor

    def all_cursors(self, options: ReadOptions) -> tuple[Any, Any]:
        """Return an unpositioned cursor for the main family and one for the records family."""
        return self.main.iter(options), self.records.iter(options)

    def rows_from(self, key: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield consecutive rows of the main family, beginning with the last one up to `key` or else the next one.

        It ends early if a step takes too long or a read fails, so its end does not show that no row follows.
        """
        options = ReadOptions()
        options.set_max_skippable_internal_keys(_GAP_SEARCH_ROWS)
        cursor = self.main.iter(options)
        cursor.seek_for_prev(key)
        cursor.seek(cursor.key() if cursor.valid() else key)
        while cursor.valid():
            yield cursor.key(), cursor.value()
            cursor.next()

    def _family(self, low: bytes, high: bytes) -> Any:
        if low >= RECORDS_FROM:
            return self.records
        assert high <= RECORDS_FROM, "a scan reads one column family"
        return self.main

    # --- Writing -------------------------------------------------------------------------------------------------

    def new_batch(self) -> Batch:
        """Return an empty batch."""
        return Batch(self._record_family)

    def write(self, batch: Batch) -> None:
        """Write the batch atomically. This consumes it."""
        self.main.write(batch.rows)

    def delete(self, key: bytes) -> None:
        """Delete one row of the main family."""
        self.main.delete(key)

    def replace_range(self, low: bytes, high: bytes, rows: list[tuple[bytes, bytes]]) -> None:
        """Replace the rows in [low, high) of the main family with `rows`, atomically."""
        batch = self.new_batch()
        batch.rows.delete_range(low, high)
        for key, value in rows:
            batch.rows.put(key, value)
        self.write(batch)

    def ingest(self, paths: list[str], key: bytes) -> None:
        """Move table files durably into the family that holds `key`. Their rows override existing ones."""
        _ingest(self._family(key, key), paths)

    def flush(self, wait: bool) -> None:
        """Flush all families atomically. Without `wait`, the flush starts in the background at the next write."""
        if wait:
            with self._flushing:
                flush_atomically(self._marks)
        elif self._flushing.acquire(blocking=False):  # otherwise a flush is already running
            try:
                self._marks.put(TRIGGER_ROW, _LARGE_VALUE)
            finally:
                self._flushing.release()

    def set_memtable_filters(self, has_filters: bool) -> None:
        """Choose whether new memtables have Bloom filters, which changes the result of no read."""
        for family in (self.main, self.records):
            with suppress(Exception):  # The option takes effect even if RocksDB cannot write its file of options.
                family.set_options(memtable_filter_option(has_filters))

    def compact_range(self, low: bytes, high: bytes) -> None:
        """Rewrite the table and blob files that hold [low, high), without their deleted rows."""
        if low < RECORDS_FROM:
            compact_fully(self.main, low, min(high, RECORDS_FROM), has_readers=True)
        if high > RECORDS_FROM:
            compact_fully(self.records, max(low, RECORDS_FROM), high, has_readers=True)

    def property_int_value(self, name: str) -> int:
        """Return a RocksDB property, summed over both data families unless it describes the whole database."""
        number: int = self.main.property_int_value(name) or 0
        if not name.endswith(("background-errors", "num-running-flushes")):
            number += self.records.property_int_value(name) or 0
        return number

    def record_blob_bytes(self) -> int:
        """Return the size of the records family's current blob files."""
        return self.records.property_int_value("rocksdb.live-blob-file-size") or 0

    def close(self) -> None:
        """Flush the database and release its directory."""
        try:
            if self._marks is not None:
                self.flush(True)
                for family in (self.records, self._marks, self.main):
                    family.close()
        finally:
            # After a failed flush, closing a family would flush it alone. Dropping the last reference instead makes
            # RocksDB try once more to flush all families together.
            self.main = self.records = self._marks = self._record_family.handle = None


def _check_blob_files(directory: Path, families: Families) -> None:
    """Raise `CorruptionError` if a blob file is missing or truncated. RocksDB would only notice when it reads one."""
    expected_bytes = families.total("total-blob-file-size")
    found_bytes = 0
    for path in directory.glob("*.blob"):
        try:
            found_bytes += path.stat().st_size
        except FileNotFoundError:
            return  # a compaction is already replacing files
    if found_bytes < expected_bytes and families.total("total-blob-file-size") == expected_bytes:
        raise corruption(directory, f"its *.blob files hold {found_bytes} of {expected_bytes} bytes")


def _ingest(family: Any, paths: list[str]) -> None:
    options = IngestExternalFileOptions()
    options.set_move_files(True)
    try:
        family.ingest_external_file(paths, options)
    except Exception as error:
        # RocksDB moves a file by linking it. It falls back to copying for some errors of link(2), but not for EPERM,
        # which is what a file system without hard links returns.
        if "while link file" not in str(error):
            raise
        family.ingest_external_file(paths, IngestExternalFileOptions())
        for path in paths:
            os.unlink(path)
