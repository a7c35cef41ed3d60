"""Does: a store whose disk has become full without a sign: RocksDB takes nothing since a flush has failed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dualmode.storage.backend import Backend

_NO_SPACE = "IO error: No space left on device: While appending to file"


class _Stopped:
    """What is left of RocksDB then: everything can be read."""

    def __init__(self, database: Any) -> None:
        self._database = database
        self.refusals = 0

    def write(self, batch: Any) -> None:
        batch.rows.clear()  # the binding has given it away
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
def full_disk(backend: Backend) -> Iterator[_Stopped]:
    """While this lasts nothing is written."""
    database = backend._database
    stopped = backend._database = backend.flushing._database = _Stopped(database)
    try:
        yield stopped
    finally:
        backend._database = backend.flushing._database = database
