"""The one-time migration of older stores to the current layout, in which all records are in their own column family.

Formats 1 and 2 keep records in the main family. The first release of format 3 left those where they were, and noted in
a `boundary` row the key from which it used the records family. The migration has these steps, each durable before the
next begins:

1. Mark the state row as format 3, so that releases that do not know the records family refuse the store.
2. Create the missing families and the boundary row.
3. Copy the records from the main family. The originals remain authoritative.
4. Delete the originals and the boundary row in one batch.

After a crash the migration starts over. At every point the store is complete for every release that accepts it.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any, Final

from rocksdict import ReadOptions, WriteBatch

from dualmode.errors import NoSpaceError, StorageError
from dualmode.runtime import log, platform
from dualmode.storage.disk_space import free_bytes
from dualmode.storage.engines.rocksdb.memtable_flushing import STORE_MEMTABLE_BYTES
from dualmode.storage.engines.rocksdb.options import (
    MARKS,
    RECORDS,
    Families,
    compact_fully,
    flush_atomically,
    raise_memtable_limit,
)
from dualmode.storage.failures import corruption
from dualmode.storage.layout import END, FORMAT, RECORDS_FROM, STATE_ROW

_BOUNDARY_ROW: Final = b"boundary"
_BATCH_BYTES: Final = 1024 * 1024
#: Free space required in addition to the copy, for RocksDB's own files and the last flush.
_MARGIN_BYTES: Final = 4 * 1024 * 1024
_PROGRESS_SECONDS: Final = 5.0
_SIZE_PROPERTIES: Final = ("live-sst-files-size", "live-blob-file-size")
#: In every format, the state row ends with the number of records.
_COUNT_BYTES: Final = 8

_log = log.get("storage")


def needs_migration(families: Families) -> bool:
    """Return whether the store has an older format, lacks a family or has records in the main family."""
    if families.records is None or families.marks is None or _format(families.main) < FORMAT:
        return True
    return families.marks.get(_BOUNDARY_ROW) not in (None, RECORDS_FROM) or _has_records(families.main)


def check_has_records(directory: Path, families: Families) -> None:
    """Raise `CorruptionError` if the state row counts records and no family has any.

    A truncated MANIFEST can lose the whole records family, which must not be mistaken for an older layout.
    """
    state: bytes | None = families.main.get(STATE_ROW)
    if not state or state[0] > FORMAT or not any(state[-_COUNT_BYTES:]):
        return
    if not _has_records(families.records) and not _has_records(families.main):
        raise corruption(directory, "its MANIFEST file does not list the table files that hold the records")


def migrate(directory: Path, families: Families) -> None:
    """Bring the store to the current layout. A new store merely gets its families.

    Raises `NoSpaceError`, before the format is changed, if there is not enough free space for a copy of the records.
    """
    found_format = _format(families.main)
    if found_format > FORMAT:
        raise StorageError(
            f"the store in {directory} has format {found_format}, and this release reads up to format {FORMAT}; "
            "use the release that wrote it"
        )
    last = _last_record(families.main)
    if last is not None:
        _discard_partial_copy(families)
        size_bytes = sum(families.main.property_int_value(f"rocksdb.{name}") or 0 for name in _SIZE_PROPERTIES)
        _check_free_space(directory, size_bytes)
        _log.info("migrating the store", path=str(directory), from_format=found_format, size_bytes=size_bytes)
    if found_format < FORMAT:
        _record_format(families.main)
    families.create_missing()
    if last is None and families.marks.get(_BOUNDARY_ROW) is None:
        return
    if last is not None and families.marks.get(_BOUNDARY_ROW) is None:
        _record_boundary(families, last + b"\x00")
    count = _copy_records(families)
    _delete_originals(families)
    compact_fully(families.main, b"", END)
    _log.info("migrated the store", path=str(directory), records=count)


def _format(main: Any) -> int:
    """Return the format in the state row. A store without that row is empty and counts as current."""
    state: bytes | None = main.get(STATE_ROW)
    return state[0] if state else FORMAT


def _last_record(family: Any) -> bytes | None:
    """Return the key of the newest record in `family`, or None if it has none."""
    cursor = _at_first_record(family)
    if cursor.valid():
        cursor.seek_to_last()
    cursor.status()  # raises if the cursor stopped at a damaged block
    return bytes(cursor.key()) if cursor.valid() else None


def _has_records(family: Any) -> bool:
    if family is None:
        return False
    cursor = _at_first_record(family)
    cursor.status()
    return bool(cursor.valid())


def _at_first_record(family: Any) -> Any:
    options = ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg] # the stub is wrong
    cursor = family.iter(options)
    cursor.seek(RECORDS_FROM)
    return cursor


def _discard_partial_copy(families: Families) -> None:
    """Delete what an interrupted migration copied: an earlier release may have compacted the originals since."""
    if families.records is None or families.marks is None:
        return
    boundary = families.marks.get(_BOUNDARY_ROW)
    if boundary is not None and boundary > RECORDS_FROM:
        families.records.delete_range(RECORDS_FROM, boundary)
        flush_atomically(families.marks)
        compact_fully(families.records, RECORDS_FROM, boundary)


def _check_free_space(directory: Path, size_bytes: int) -> None:
    available_bytes, needed_bytes = free_bytes(platform.disk_status(directory)), size_bytes + _MARGIN_BYTES
    if available_bytes < needed_bytes:
        raise NoSpaceError(
            f"cannot migrate the store in {directory}: {needed_bytes} bytes of free space are needed and "
            f"{available_bytes} are available; free some space, or keep using the previous release"
        )


def _record_format(main: Any) -> None:
    main.put(STATE_ROW, bytes([FORMAT]) + main.get(STATE_ROW)[1:])
    main.flush(True)  # no other family has unflushed rows


def _record_boundary(families: Families, boundary: bytes) -> None:
    families.marks.put(_BOUNDARY_ROW, boundary)
    flush_atomically(families.marks)


def _copy_records(families: Families) -> int:
    """Copy all records of the main family to the records family, and return their number."""
    raise_memtable_limit(families.records)
    cursor = _at_first_record(families.main)
    count = copied_bytes = unflushed_bytes = 0
    reported_at = time.monotonic()
    while cursor.valid():
        batch = WriteBatch(raw_mode=True)
        batch.set_default_column_family(families.main.get_column_family_handle(RECORDS))
        while cursor.valid() and batch.size_in_bytes() < _BATCH_BYTES:
            batch.put(cursor.key(), cursor.value())
            cursor.next()
        count += len(batch)
        copied_bytes += batch.size_in_bytes()
        unflushed_bytes += batch.size_in_bytes()
        families.main.write(batch)
        if unflushed_bytes >= STORE_MEMTABLE_BYTES:
            flush_atomically(families.marks)
            unflushed_bytes = 0
        if time.monotonic() - reported_at >= _PROGRESS_SECONDS:
            reported_at = time.monotonic()
            _log.info("still migrating the store", records=count, copied_bytes=copied_bytes)
    cursor.status()  # raises if the cursor stopped at a damaged block
    flush_atomically(families.marks)
    return count


def _delete_originals(families: Families) -> None:
    batch = WriteBatch(raw_mode=True)
    batch.delete_range(RECORDS_FROM, END)
    batch.delete(_BOUNDARY_ROW, families.main.get_column_family_handle(MARKS))
    families.main.write(batch)
    flush_atomically(families.marks)
