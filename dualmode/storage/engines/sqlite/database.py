"""The SQLite database that holds the blocks and their index: its schema, its settings and its errors.

It is in WAL mode, so that reads never wait for a flush. One connection writes and checkpoints, which rules out both
SQLITE_BUSY between writers and races between checkpoints. The other only reads, one statement at a time, so that it
never holds up a checkpoint. Every commit is synced, and then copied into the database file, which empties SQLite's log.

SQLite normally maps the index of its log from a `-shm` file. A copy-on-write file system needs a new block for a write
to that mapping, and kills the process with SIGBUS if it has none. The VFS `unix-excl` keeps the index in the process's
own memory instead, and so locks other processes out while the database is open.
"""

from __future__ import annotations

import errno
import os
import re
import sqlite3
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final

from dualmode.errors import NoSpaceError, StorageError
from dualmode.runtime import platform
from dualmode.runtime.directories import sync_directory, unfinished_path
from dualmode.storage.directory_lock import DirectoryLock
from dualmode.storage.engines.sqlite import blocks
from dualmode.storage.engines.sqlite.blocks import Block
from dualmode.storage.engines.sqlite.table import Entry, Index, checksum_of
from dualmode.storage.failures import FailureLatch
from dualmode.storage.layout import SQLITE_FILE

#: `entries` is the index. It also lists the retired blocks, without a `low`, so that a restart can delete them.
_SCHEMA: Final = (
    "CREATE TABLE blocks (id INTEGER PRIMARY KEY, data BLOB)",
    "CREATE TABLE entries (id INTEGER PRIMARY KEY, low BLOB, size INTEGER)",
    "CREATE TABLE summary (checksum INTEGER)",
)
_PAGE_BYTES: Final = 4096
#: These are all set, because the defaults differ between builds of SQLite. A container may have no temporary directory.
_SETTINGS: Final = """
    PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA wal_autocheckpoint = 0; PRAGMA secure_delete = OFF;
    PRAGMA temp_store = MEMORY; PRAGMA mmap_size = 0; PRAGMA cache_size = -2000; PRAGMA cell_size_check = ON;
"""
#: The start of the file: SQLite's signature, the page size, and the versions for writing and reading in WAL mode.
_HEADER: Final = b"SQLite format 3\x00" + _PAGE_BYTES.to_bytes(2, "big") + b"\x02\x02"
#: A statement handles many blocks, because each statement must regain the GIL. SQLite may allow only 999 parameters.
STATEMENT_BLOCKS: Final = 64
#: Blocks are read as the columns of one row, because each row releases the GIL. Damage can change a value's type.
_BLOCK_COLUMN: Final = "(SELECT CAST(data AS BLOB) FROM blocks WHERE id = ?)"
#: How long a checkpoint waits for a read of the other connection.
_BUSY_SECONDS: Final = 1.0
_PROBE_BYTES: Final = 64 * 1024
#: The statements are fixed and the IDs unique, so a syntax error or a violated constraint means damage too.
_DAMAGE_CODES: Final = (
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_ERROR,
    sqlite3.SQLITE_CONSTRAINT,
    sqlite3.SQLITE_TOOBIG,
)
#: The I/O errors that an exhausted quota can cause. SQLite reports only ENOSPC as SQLITE_FULL.
_WRITE_ERRORS: Final = (sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_SHMSIZE)


class Database:
    """An open database. `read_blocks` may run concurrently with one other method. All raise `StorageError`."""

    def __init__(self, directory: Path, read_only: bool, failures: FailureLatch) -> None:
        """Open the database in `directory`, or create it. This can also raise `OSError`."""
        self._path = directory / SQLITE_FILE
        self._failures = failures
        with ExitStack() as resources, self._translating("open"):
            if not read_only:
                resources.callback(DirectoryLock(directory).release)
                if not self._path.exists():
                    _create(self._path)
            self._check_header(read_only)
            self._writer = resources.enter_context(closing(_connect(self._path, "ro" if read_only else "rw")))
            if read_only:
                _index_log_in_memory(self._path, self._writer)
            self._writer.executescript(_SETTINGS)
            self._reader = resources.enter_context(closing(_connect(self._path, "ro")))
            self._reader.executescript(_SETTINGS)
            if self._reader.execute("SELECT sql FROM sqlite_master").fetchall() != [(s.encode(),) for s in _SCHEMA]:
                raise self._damaged("its schema has changed")
            if not read_only:
                sync_directory(directory)  # SQLite ignores a failure to sync the name of its new log.
            self._measure()
            self._resources = resources.pop_all()

    def _check_header(self, read_only: bool) -> None:
        """Refuse a file that SQLite would take for a new database, or would silently open only for reading."""
        with self._path.open("rb" if read_only else "r+b") as file:
            if file.read(len(_HEADER)) != _HEADER:
                raise self._damaged("its header is missing or has changed")

    def _measure(self) -> None:
        #: The size of the database as of the last commit, and of the unused pages in it.
        self.size_bytes: int = self._writer.execute("PRAGMA page_count").fetchone()[0] * _PAGE_BYTES
        self.free_bytes: int = self._writer.execute("PRAGMA freelist_count").fetchone()[0] * _PAGE_BYTES

    def close(self) -> None:
        """Close the connections and release the directory."""
        self._resources.close()

    # --- Reading -------------------------------------------------------------------------------------------------

    def read_index(self) -> tuple[Index, list[int]]:
        """Return the verified index, and the IDs of the retired blocks."""
        with self._translating("read"):
            stored = self._writer.execute("SELECT checksum FROM summary").fetchall()
            # The rows are joined, because fetching each of them would release the GIL.
            query = "SELECT group_concat(printf('%d %s %d', id, hex(low), size)) FROM entries WHERE low IS NOT NULL"
            listed = self._writer.execute(query).fetchone()[0] or b""
            query = "SELECT group_concat(id) FROM entries WHERE low IS NULL"
            retired = self._writer.execute(query).fetchone()[0]
        index = Index()
        with suppress(OverflowError):  # The checksum then differs.
            for entry in sorted(_parse_entries(listed), key=lambda entry: entry[1]):
                index.append(*entry)
        if index.lows[:1] != [b""] or len(index.sizes) != len(index.ids):
            raise self._damaged("its index is incomplete")
        if stored != [(sum(map(checksum_of, index.entries(slice(None)))),)]:
            raise self._damaged("its index has a wrong checksum")
        return index, sorted(set(map(int, retired.split(b","))).difference(index.ids)) if retired else []

    def read_blocks(self, ids: Sequence[int], is_flushing: bool = False) -> dict[int, Block]:
        """Return up to `STATEMENT_BLOCKS` verified blocks by ID. A flush reads them through its own connection."""
        connection = self._writer if is_flushing else self._reader
        query = f"SELECT {', '.join([_BLOCK_COLUMN] * len(ids))}"
        try:
            found = blocks.decode_intact(b"".join(filter(None, connection.execute(query, ids).fetchone())))
        except sqlite3.Error as error:
            raise self._translate("read", error) from error
        for block_id in ids:
            if block_id not in found:
                raise self._damaged(f"block {block_id} is missing or has a wrong checksum")
        return found

    # --- Writing -------------------------------------------------------------------------------------------------

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Make the calls of `add`, `retire` and `delete` in the block durable together, or not at all."""
        with self._writing():
            self._writer.execute("BEGIN IMMEDIATE")
            yield
            self._writer.execute("COMMIT")

    def add(self, added: Sequence[tuple[Entry, bytes]]) -> None:
        """Store up to `STATEMENT_BLOCKS` encoded blocks, and list them in the index."""
        if added:
            _add(self._writer, added)

    def retire(self, entries: Sequence[Entry]) -> None:
        """Remove blocks from the index, but keep them for the snapshots that can see them."""
        self._for_ids("UPDATE entries SET low = NULL", [entry[0] for entry in entries])
        self._writer.execute("UPDATE summary SET checksum = checksum - ?", [sum(map(checksum_of, entries))])

    def delete(self, ids: Sequence[int]) -> None:
        """Delete retired blocks, so that SQLite can use their pages again."""
        self._for_ids("DELETE FROM blocks", ids)
        self._for_ids("DELETE FROM entries", ids)

    def _for_ids(self, statement: str, ids: Sequence[int]) -> None:
        for start in range(0, len(ids), STATEMENT_BLOCKS):
            part = ids[start : start + STATEMENT_BLOCKS]
            self._writer.execute(f"{statement} WHERE id IN ({_placeholders(len(part))})", part)

    def shrink(self, pages: int) -> int:
        """Return up to `pages` unused pages to the file system, and return their size."""
        before_bytes = self.free_bytes
        with self._writing():
            self._writer.executescript(f"PRAGMA incremental_vacuum({pages})")
        return before_bytes - self.free_bytes

    def checkpoint(self) -> None:
        """Copy the commits into the database file, and empty SQLite's log. They stay in the log if this fails."""
        with self._translating("flush"):
            self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        self.checkpoint()  # Otherwise the log would keep growing while the database file cannot.
        try:
            with self._translating("flush"):
                yield
                self._measure()
        except NoSpaceError:
            with self._translating("flush"):
                self._writer.rollback()  # SQLite may have undone only the last statement.
            self.checkpoint()  # The member's write-ahead log needs the space that this attempt took.
            raise
        with suppress(NoSpaceError):  # The commit is durable, so it must not be reported as failed.
            self.checkpoint()

    # --- Errors --------------------------------------------------------------------------------------------------

    @contextmanager
    def _translating(self, operation: str) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            raise self._translate(operation, error) from error
        except UnicodeDecodeError as error:  # SQLite's message quotes the damaged text.
            raise self._damaged("its schema has changed") from error

    def _translate(self, operation: str, error: sqlite3.Error) -> StorageError:
        code = getattr(error, "sqlite_errorcode", 0)
        primary_code = code & 0xFF
        if primary_code in _DAMAGE_CODES:
            return self._damaged(str(error))
        cause: OSError | None = None
        if primary_code == sqlite3.SQLITE_FULL:
            cause = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        elif code in _WRITE_ERRORS or primary_code in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY):
            cause = _error_of_a_write(self._path.parent)
        if cause is None and primary_code == sqlite3.SQLITE_IOERR:
            cause = OSError(errno.EIO, f"{os.strerror(errno.EIO)} ({error.sqlite_errorname})")
        return self._failures.record(operation, cause or error)

    def _damaged(self, detail: str) -> StorageError:
        return self._failures.report_corruption(f"{self._path.name}: {detail}")


def _connect(path: Path, mode: str) -> sqlite3.Connection:
    connection = sqlite3.connect(
        f"{path.absolute().as_uri()}?mode={mode}&vfs=unix-excl",
        timeout=_BUSY_SECONDS,
        isolation_level=None,
        check_same_thread=False,
        # A cached statement keeps its last parameters. Only the statement that reads a block is repeated often.
        cached_statements=1,
        uri=True,
    )
    connection.text_factory = bytes
    return connection


def _index_log_in_memory(path: Path, read_only: sqlite3.Connection) -> None:
    """Make a new `read_only` connection work without a `-shm` file, which a full disk could not hold.

    `unix-excl` takes effect only through a writable connection, whose index the later connections share. That
    connection is not the last to close, so it neither checkpoints nor deletes the log. SQLite's `readonly_shm` is no
    alternative: it fails on a log that has only its header, which a crash can leave.
    """
    with closing(_connect(path, "rw")) as writable:
        for connection in (writable, read_only):
            with suppress(sqlite3.Error):  # Both must open the log even if it is damaged. The next read reports that.
                connection.execute("PRAGMA schema_version").fetchall()


def _create(path: Path) -> None:
    """Create a database with one empty block. It gets its name only once it is complete and durable."""
    unfinished = unfinished_path(path)
    unfinished.write_bytes(b"")
    with closing(_connect(unfinished, "rw")) as connection:
        connection.executescript(
            f"PRAGMA page_size = {_PAGE_BYTES}; PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; "
            f"PRAGMA auto_vacuum = INCREMENTAL; {'; '.join(_SCHEMA)}"
        )
        _insert(connection, "summary", [(0,)])
        data = blocks.encode(1, Block([], []))
        _add(connection, [((1, b"", len(data)), data)])
        if connection.execute("PRAGMA journal_mode = WAL").fetchall() != [(b"wal",)]:
            raise StorageError(f"cannot create {path}: SQLite {sqlite3.sqlite_version} refuses WAL mode there")
    with unfinished.open("rb") as file:
        platform.sync_file(file.fileno())
    unfinished.rename(path)
    sync_directory(path.parent)


def _add(connection: sqlite3.Connection, added: Sequence[tuple[Entry, bytes]]) -> None:
    entries = [entry for entry, _ in added]
    _insert(connection, "blocks", [(entry[0], data) for entry, data in added])
    _insert(connection, "entries", entries)
    connection.execute("UPDATE summary SET checksum = checksum + ?", [sum(map(checksum_of, entries))])


def _insert(connection: sqlite3.Connection, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
    values = ", ".join([f"({_placeholders(len(rows[0]))})"] * len(rows))
    connection.execute(f"INSERT INTO {table} VALUES {values}", list(chain.from_iterable(rows)))  # noqa: S608


def _placeholders(count: int) -> str:
    return ", ".join("?" * count)


def _parse_entries(listed: bytes) -> Iterator[Entry]:
    for match in re.finditer(rb"(\d+) (\w*) (\d+)", listed):
        yield int(match[1]), bytes.fromhex(match[2].decode()), int(match[3])


def _error_of_a_write(directory: Path) -> OSError | None:
    """Return the error of writing a file in `directory` now, because Python does not reveal the one that SQLite met."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(os.urandom(_PROBE_BYTES))  # A file system could compress zeros away.
    except OSError as error:
        return OSError(error.errno, error.strerror)
    return None
