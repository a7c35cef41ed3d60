"""What the rest of the storage package requires of an engine: an ordered map of byte rows in one directory.

`tests/storage/engines/test_contract.py` checks this contract on each engine, and on the simulation's.

- **Atomicity.** A batch is applied completely or not at all, and reads see it as soon as `write` returns.
- **Durability.** After a crash the rows are those of a prefix of the batches, which includes every batch before the
  last `flush`. The member's write-ahead log replays the others.
- **Isolation.** A scan or a snapshot sees the rows as they were when it began, even after the engine is closed.
- **Integrity.** A read of damaged data raises `CorruptionError`. It never returns a wrong row, and never omits one.
- **Errors.** Every failure is a `StorageError` that has passed through the store's `FailureLatch`. After `NoSpaceError`
  nothing is lost, reads continue, and the engine recovers automatically once there is space.
- **Threads.** One thread reads and writes. `flush`, `compact` and the reads of a snapshot may run in others.
- **Bounded work.** While `can_write` holds, a write waits for no sync, and its cost does not depend on how many rows a
  deleted range contains. Only `load`, `flush`, `compact` and `close` block for long.

A row's key is not empty, and lies below `layout.END`. An interval [low, high) must not have its bounds on both sides of
`layout.RECORDS_FROM`, except in `scan`, `delete_range` and `compact`. A limit of 0 means all rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Protocol

from dualmode.storage.changed_rows import RowWriter

Row = tuple[bytes, bytes]
#: A row's key with its new value, or with None for its deletion.
Change = tuple[bytes, bytes | None]


class Batch(Protocol):
    """Changes that are written atomically, and take effect in the order in which they were added."""

    @property
    def rows(self) -> RowWriter:
        """A faster way to put the rows below `layout.RECORDS_FROM`, for hot paths."""

    def put(self, key: bytes, value: bytes) -> None:
        """Add or overwrite a row."""

    def put_records(self, keys: list[bytes], values: list[bytes]) -> None:
        """Add or overwrite several rows from `layout.RECORDS_FROM` on."""

    def delete(self, key: bytes) -> None:
        """Delete a row if it exists."""

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Delete all rows in [low, high)."""

    def note_deleted_rows(self, low: bytes, count: int) -> None:
        """Hint that the deleted ranges hold about `count` rows from `low` on, in an interval that clients scan."""

    def size_in_bytes(self) -> int:
        """Return the approximate size of the changes."""


class Snapshot(Protocol):
    """The rows at one moment. Dropping the last reference to a snapshot releases them."""

    def rows(self, low: bytes, high: bytes, limit: int, limit_bytes: int) -> list[Row]:
        """Return the first `limit` rows in [low, high), or fewer once their values total `limit_bytes` (0: never)."""


class SharedFiles(Protocol):
    """The files of an open engine, from which another member can open the same rows. Any thread may use them."""

    @property
    def format(self) -> str:
        """A name that is equal for engines that can open each other's files, or "" if it is not known."""

    def is_shared(self, name: str) -> bool:
        """Return whether `link_into` may create a file of this name."""

    def link_into(self, target: Path) -> None:
        """Fill an empty directory with the rows that a crash would leave, without copying them. Raises `OSError`."""

    def verify(self, pause: Callable[[], None]) -> None:
        """Raise `CorruptionError` for damage that a scan of all rows would miss. `pause` is called between steps."""


class Engine(Protocol):
    """An open engine. `is_reused` tells a read whether its rows are worth caching."""

    def get(self, key: bytes, is_reused: bool = True) -> bytes | None:
        """Return the value of one row, or None if it does not exist."""

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Return what `get` does for each key."""

    def scan(self, low: bytes, high: bytes) -> Iterator[Row]:
        """Iterate lazily over the rows in [low, high)."""

    def rows(self, low: bytes, high: bytes, limit: int) -> list[Row]:
        """Return the first `limit` rows in [low, high)."""

    def keys(self, low: bytes, high: bytes, limit: int, is_reused: bool) -> list[bytes]:
        """Return the keys of the first `limit` rows in [low, high)."""

    def values(
        self, low: bytes, high: bytes, limit: int, row_of: Callable[[bytes], bytes] | None, limit_bytes: int
    ) -> list[bytes]:
        """Return the values of the first `limit` rows in [low, high), or fewer if they total at least `limit_bytes`.

        `row_of` derives a row's key from its value, which may make the read faster.
        """

    def snapshot(self, walked: tuple[bytes, bytes] | None) -> Snapshot:
        """Return the present rows. `walked` is an interval that the caller will read once, completely and in order."""

    @property
    def can_write(self) -> bool:
        """Whether a batch would be accepted without waiting. This is cheap while it is true."""

    @property
    def is_flush_behind(self) -> bool:
        """Whether `can_write` is false only until a flush that is running has ended, and not for lack of space."""

    @property
    def has_recovered(self) -> bool:
        """Whether the engine is not waiting for disk space. Raises the fatal error that any thread has met.

        The owner polls this, so it may also start background work that is due.
        """

    def new_batch(self) -> Batch:
        """Return an empty batch."""

    def write(self, batch: Batch) -> None:
        """Apply a batch from `new_batch`, which is consumed even if that fails."""

    def load(self, chunks: Iterable[Iterable[Change]]) -> None:
        """Apply any number of changes, not atomically. Their keys ascend strictly, and lie in one interval."""

    def flush(self) -> None:
        """Block until everything written so far is durable."""

    def compact(self, low: bytes, high: bytes) -> None:
        """Block until the file system has the space of the deleted rows in [low, high) that no snapshot sees."""

    def shared_files(self) -> SharedFiles | None:
        """Return the engine's files, or None if they cannot be shared while it writes."""

    def size_bytes(self) -> int:
        """Return an estimate of the bytes in files and memtables."""

    def manually_compacted_bytes(self) -> int:
        """Return the size of the parts of files that may never shrink without `compact`."""

    def memtable_version(self) -> int:
        """Return a number that changes whenever the set of memtables does, and sometimes in between."""

    def flushed_memtable_bytes(self) -> int:
        """Return the size of the memtables that are only in memory because snapshots refer to them."""

    def close(self) -> None:
        """Flush, and release the directory as soon as no snapshot is left. It is released even if the flush fails."""
