"""An in-memory replacement for RocksDB on a simulated machine.

It keeps RocksDB's guarantees: a batch is atomic, and a crash leaves a prefix of the batches that includes at least the
last flush. It also flushes spontaneously, as RocksDB does when a memtable is full.
"""

from __future__ import annotations

import errno
import pickle
from bisect import bisect_left, insort
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import trio

from dualmode.storage import backend
from dualmode.storage.engines.rocksdb import table_files
from tests.campaigns.sim.files import Directory, File
from tests.campaigns.sim.system_calls import place

#: The probability of a spontaneous flush after a write.
_OWN_FLUSHES: Final = 0.01
#: The probability that a flush has failed just before a write, on a full disk that reports free space.
_FAILED_FLUSHES: Final = 0.2
#: The approximate size of a row.
_ROW_BYTES: Final = 100
_RECOVERY_SECONDS: Final = 5.0
_NO_SPACE: Final = "IO error: No space left on device: While appending to file"
_LOCKED: Final = "IO error: lock hold by current process, acquire time 0 : LOCK: No locks available"


class _State(NamedTuple):
    """An immutable version of the rows, which gives readers a consistent view."""

    keys: list[bytes]
    values: dict[bytes, bytes]


class Batch(list[tuple[str, bytes, bytes]]):
    """See `dualmode.storage.engines.rocksdb.batch`."""

    #: This database leaves no tombstones.
    sampled_deletions = ()

    @property
    def rows(self) -> Batch:
        return self

    @property
    def range_deletions(self) -> int:
        return sum(kind == "delete_range" for kind, _, _ in self)

    def put(self, key: bytes, value: bytes) -> None:
        self.append(("put", key, value))

    def put_records(self, keys: list[bytes], values: list[bytes]) -> None:
        for key, value in zip(keys, values, strict=True):
            self.put(key, value)

    def delete(self, key: bytes) -> None:
        self.append(("delete", key, b""))

    def delete_range(self, low: bytes, high: bytes) -> None:
        self.append(("delete_range", low, high))

    def size_in_bytes(self) -> int:
        return sum(len(key) + len(value) for _, key, value in self)


class ReadOptions:
    """A stand-in for rocksdict.ReadOptions, which affect only disk access."""

    def set_iterate_upper_bound(self, _: bytes) -> None: ...

    def fill_cache(self, _: bool) -> None: ...

    def set_readahead_size(self, _: int) -> None: ...


class Table:
    """A stand-in for rocksdict.SstFileWriter."""

    def __init__(self, _: None) -> None:
        self._rows: list[tuple[bytes, bytes | None]] = []

    def open(self, path: str) -> None:
        self._files, self._names = place(path)
        with _as_rocksdb_errors():
            self._files.make(self._names, File())

    def __delitem__(self, key: bytes) -> None:
        self[key] = None

    def __setitem__(self, key: bytes, value: bytes | None) -> None:
        assert not self._rows or self._rows[-1][0] < key, "rows must be added in key order"
        self._rows.append((key, value))

    def file_size(self) -> int:
        return len(self._rows) * _ROW_BYTES

    def finish(self) -> None:
        file = self._files.find(self._names)
        assert isinstance(file, File)
        with _as_rocksdb_errors():
            self._files.will_change(needs_space=True)
            file.write(pickle.dumps(self._rows), 0)
            self._files.sync(file)


@contextmanager
def _as_rocksdb_errors() -> Iterator[None]:
    """Convert file system errors into RocksDB's errors."""
    try:
        yield
    except OSError as error:
        raise Exception(_NO_SPACE if error.errno == errno.ENOSPC else "IO error: the machine is off") from error


class Cursor:
    """See rocksdict.RdictIter."""

    def __init__(self, state: _State, upper: bytes | None) -> None:
        self._keys, self._values = state
        self._end = len(self._keys) if upper is None else bisect_left(self._keys, upper)
        self._at = -1

    def seek(self, key: bytes) -> None:
        self._at = bisect_left(self._keys, key)

    def valid(self) -> bool:
        return 0 <= self._at < self._end

    def next(self) -> None:
        self._at += 1

    def key(self) -> bytes:
        return self._keys[self._at]

    def value(self) -> bytes:
        return self._values[self._keys[self._at]]

    def status(self) -> None: ...


class Database:
    """See `column_families.Database`."""

    def __init__(self, directory: Path, _: bool) -> None:
        self._files, names = place(str(directory))
        self._directory: Directory = self._files.directory(names)
        if self._directory.holder is not None:
            raise Exception(_LOCKED)
        if "CURRENT" not in self._directory.names:
            self._files.make([*names, "CURRENT"], File())
            self._files.sync(self._directory)
        self._directory.holder = self
        self._state: _State = self._directory.rows or _State([], {})
        self._has_seen_full_disk = False
        self._refuses_until = 0.0
        self._errors = 0

    @classmethod
    def open(cls, directory: Path, read_only: bool) -> Database:
        return cls(directory, read_only)

    def new_batch(self) -> Batch:
        return Batch()

    def get(self, key: bytes, options: object = None) -> bytes | None:
        return self._state.values.get(key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return [self._state.values.get(key) for key in keys]

    def write(self, batch: Batch) -> None:
        files = self._files
        if files.is_full and files.has_quota and files.rng.random() < _FAILED_FLUSHES:
            self._has_seen_full_disk = True  # A store that sees a full disk does not flush.
            self._errors += 1
        self._check()
        keys, values = list(self._state.keys), dict(self._state.values)
        for operation, key, value in batch:
            if operation == "put":
                if key not in values:
                    insort(keys, key)
                values[key] = value
                continue
            low = bisect_left(keys, key)
            high = bisect_left(keys, value) if operation == "delete_range" else low + (key in values)
            for one in keys[low:high]:
                del values[one]
            del keys[low:high]
        self._state = _State(keys, values)
        if self._files.rng.random() < _OWN_FLUSHES and not self._files.is_full:
            self._directory.rows = self._state

    def ingest(self, records: list[str], others: list[str]) -> None:
        rows = Batch()
        for path in (*records, *others):
            file = self._files.find(place(path)[1])
            assert isinstance(file, File)
            for key, value in pickle.loads(file.data):
                if value is None:
                    rows.delete(key)
                else:
                    rows.put(key, value)
        self.write(rows)
        self.flush()
        for path in (*records, *others):
            self._files.remove(place(path)[1], is_directory=False)

    def _check(self) -> None:
        """Refuse writes after a flush has met a full disk, until some time after space has been freed."""
        if self._files.is_gone:
            raise Exception("IO error: the machine is off")
        if self._has_seen_full_disk:
            if self._files.is_full:
                self._refuses_until = trio.current_time() + _RECOVERY_SECONDS
            if trio.current_time() < self._refuses_until:
                raise Exception(_NO_SPACE)
            self._has_seen_full_disk = False

    def delete(self, key: bytes) -> None:
        self.write(Batch([("delete", key, b"")]))

    def flush(self, _: bool = True) -> None:
        self._check()
        if self._directory.rows is self._state:
            return
        try:
            self._files.will_change(needs_space=True)
        except OSError as error:
            self._has_seen_full_disk = error.errno == errno.ENOSPC
            self._errors += 1
            raise Exception(_NO_SPACE if self._has_seen_full_disk else "IO error: the machine is off") from error
        self._directory.rows = self._state

    def cursor(self, low: bytes, high: bytes, _: ReadOptions) -> Cursor:
        cursor = self._cursor(high)
        cursor.seek(low)
        return cursor

    def all_cursors(self, _: ReadOptions) -> tuple[Cursor, Cursor]:
        return self._cursor(None), self._cursor(None)

    def _cursor(self, upper: bytes | None) -> Cursor:
        return Cursor(self._state, upper)

    def keys(self, low: bytes, high: bytes, _: ReadOptions) -> Iterator[bytes]:
        keys = self._state.keys
        return iter(keys[bisect_left(keys, low) : bisect_left(keys, high)])

    def items(self, low: bytes, high: bytes, options: ReadOptions) -> Iterator[tuple[bytes, bytes]]:
        values = self._state.values
        return iter([(key, values[key]) for key in self.keys(low, high, options)])

    def values(self, low: bytes, high: bytes, options: ReadOptions) -> Iterator[bytes]:
        values = self._state.values
        return iter([values[key] for key in self.keys(low, high, options)])

    def compact_range(self, *_: Any) -> None:
        self._check()

    def property_int_value(self, name: str) -> int:
        if name == "rocksdb.background-errors":
            return self._errors
        return 0 if "flush" in name else len(self._state.keys) * _ROW_BYTES

    def record_blob_bytes(self) -> int:
        return 0

    def close(self) -> None:
        try:
            self.flush()
        finally:
            self._directory.holder = None


@contextmanager
def in_place_of_rocksdb(database: type[Database] = Database) -> Iterator[None]:
    """Make stores that are opened in the block use this module instead of RocksDB."""
    replacements: tuple[tuple[Any, str, Any], ...] = (
        (backend, "Database", database),
        (table_files, "SstFileWriter", Table),
        (table_files, "options_for", lambda read_only: None),
        (backend, "ReadOptions", ReadOptions),
    )
    before = [(module, name, getattr(module, name)) for module, name, _ in replacements]
    try:
        for module, name, replacement in replacements:
            setattr(module, name, replacement)
        yield
    finally:
        for module, name, function in before:
            setattr(module, name, function)
