"""A restore's compressed blocks and the records in them: only `StorageError` escapes, and they read as written."""

from __future__ import annotations

import io
from typing import Any

from dualmode.errors import StorageError
from dualmode.storage.bbolt.compressed import CompressedData, CompressingFile
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.record_tables import RecordRows
from tests.campaigns.fuzz import bbolt_files
from tests.campaigns.fuzz.inputs import chunks, first_byte, outcome

_BLOCK_BYTES = 700


def seeds() -> list[bytes]:
    databases = bbolt_files.seeds()
    return [b"\0" + _compressed(one) for one in (b"abc", databases[0])] + [b"\1" + one for one in databases]


def check(data: bytes) -> None:
    is_database, content = first_byte(data)
    if not is_database:
        outcome(StorageError, lambda: CompressedData(io.BytesIO(content))[:])
        return
    # A member loads an upload without checking its structure first.
    database = bbolt_files.with_meta_checksum(content)
    blocks = CompressedData(io.BytesIO(_compressed(database)))
    assert blocks[:] == database
    assert outcome(StorageError, _rows, blocks, True) == outcome(StorageError, _rows, database, False)


def _compressed(database: bytes) -> bytes:
    """Return the blocks of `database`, the last one first."""
    output = CompressingFile(file := io.BytesIO())
    for number, chunk in reversed(list(enumerate(chunks(database, _BLOCK_BYTES)))):
        output.seek(number * _BLOCK_BYTES)
        output.write(chunk)
    return file.getvalue()


def _rows(data: Any, keeps_records: bool) -> list[Any]:
    records = RecordRows(data, keeps_records=keeps_records)
    found = [row for location in BboltFile(data).leaf_locations(b"key") for row in records.take(location)]
    return [*found, *records.history(), *records.heads(with_deletions=True)]
