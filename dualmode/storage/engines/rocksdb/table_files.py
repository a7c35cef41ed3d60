"""Bulk loading: sorted rows written to table files that RocksDB ingests unchanged.

Rows that pass through a memtable are sorted, flushed and compacted. Skipping that for rows that are already sorted
saves a third of the CPU time and of the disk writes.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any, Final

from rocksdict import SstFileWriter

from dualmode.runtime import platform
from dualmode.storage.engines.rocksdb.options import options_for
from dualmode.storage.failures import classify

#: The size after which a new file is started. Compactions rewrite whole files, but smaller ones need more descriptors.
TABLE_FILE_BYTES: Final = 32 * 1024 * 1024
#: The number of rows written between two checks of the file's size.
_CHUNK_ROWS: Final = 256


class TableFiles:
    """A writer of one strictly ascending run of rows into table files. `finish` completes the last file."""

    def __init__(self, directory: Path) -> None:
        """The files are created in `directory` as 1.table, 2.table and so on."""
        self._directory = directory
        self._writer: Any = None
        #: The files written so far, in row order.
        self.paths: list[Path] = []
        self.last_key = b""

    def put_all(self, rows: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Append rows. A value of None deletes a row that the store already has.

        Raises `NoSpaceError` if the disk is full and `StorageError` for other failures.
        """
        rows = iter(rows)
        try:
            while chunk := list(islice(rows, _CHUNK_ROWS)):
                writer, self.last_key = self._open(), chunk[-1][0]
                for key, value in chunk:
                    if value is None:
                        del writer[key]
                    else:
                        writer[key] = value
        except Exception as error:
            raise classify("write a table file in", self._directory, error) from error

    def _open(self) -> Any:
        if self._writer is not None and self._writer.file_size() >= TABLE_FILE_BYTES:
            self.finish()
        if self._writer is None:
            self._writer = SstFileWriter(options_for(read_only=False))
            self.paths.append(self._directory / f"{len(self.paths) + 1}.table")
            self._writer.open(str(self.paths[-1]))
        return self._writer

    def finish(self) -> None:
        """Complete and sync the current file. Raises the same errors as `put_all`."""
        writer, self._writer = self._writer, None
        if writer is not None:
            try:
                # The binding holds the GIL while it syncs, so most of the file is synced here first.
                with self.paths[-1].open("rb") as written:
                    platform.sync_data(written.fileno())
                writer.finish()
            except Exception as error:
                raise classify("write a table file in", self._directory, error) from error
