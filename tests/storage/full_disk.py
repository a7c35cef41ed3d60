"""A stand-in for a store whose disk filled up without warning, so that RocksDB refuses all writes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dualmode.storage.backend import Backend

_NO_SPACE = "IO error: No space left on device: While appending to file"


class _UnwritableDatabase:
    """A database that can be read but not written."""

    def __init__(self, database: Any) -> None:
        self._database = database
        self.refusals = 0

    def write(self, batch: Any) -> None:
        batch.rows.clear()  # the binding consumes a batch even if it fails
        self.refusals += 1
        raise Exception(_NO_SPACE)

    def delete(self, _: bytes) -> None:
        raise Exception(_NO_SPACE)

    def flush(self, _: bool) -> None:
        raise Exception(_NO_SPACE)

    def property_int_value(self, name: str) -> int:
        return self._database.property_int_value(name) + (name == "rocksdb.background-errors")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._database, name)


@contextmanager
def full_disk(backend: Backend) -> Iterator[_UnwritableDatabase]:
    """Make the backend refuse writes for the duration of the block."""
    database = backend._database
    unwritable = backend._database = backend.flushing._database = _UnwritableDatabase(database)
    try:
        yield unwritable
    finally:
        backend._database = backend.flushing._database = database
