"""Does: writes rows that are known beforehand into files that a store takes in as they are.

Rows that go through RocksDB's memory are put in order there, written out, and merged with others. Who has them in order
already saves most of that: a third of the CPU time, and as much of the disk's.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any, Final

from rocksdict import SstFileWriter

from dualmode.runtime import platform
from dualmode.storage.failures import classify
from dualmode.storage.rocksdb import options_for

#: Of one file, or one chunk of rows more. Merging takes whole files; smaller ones would be more to keep open.
TABLE_FILE_BYTES: Final = 32 * 1024 * 1024
#: Rows that are written before anybody looks how large the file is.
_CHUNK_ROWS: Final = 1024


class TableFiles:
    """Rows of one run: each is behind the one before. `finish` ends the last file."""

    def __init__(self, directory: Path, name: str) -> None:
        """They are named `name`-1.table, `name`-2.table and so on."""
        self._directory = directory
        self._name = name
        self._writer: Any = None
        #: In the order of their rows.
        self.paths: list[Path] = []

    def put_all(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Raises `StorageError`; `NoSpaceError` when the disk is full."""
        rows = iter(rows)
        try:
            while chunk := list(islice(rows, _CHUNK_ROWS)):
                put = self._open().__setitem__
                for key, value in chunk:
                    put(key, value)
        except Exception as error:
            raise classify("write a table file in", self._directory, error) from error

    def _open(self) -> Any:
        if self._writer is not None and self._writer.file_size() >= TABLE_FILE_BYTES:
            self.finish()
        if self._writer is None:
            self._writer = SstFileWriter(options_for(read_only=False))
            self.paths.append(self._directory / f"{self._name}-{len(self.paths) + 1}.table")
            self._writer.open(str(self.paths[-1]))
        return self._writer

    def finish(self) -> None:
        """Raises as `put_all` does."""
        writer, self._writer = self._writer, None
        if writer is not None:
            try:
                # The binding holds the interpreter's lock while it syncs: so little is left for it.
                with self.paths[-1].open("rb") as written:
                    platform.sync_data(written.fileno())
                writer.finish()
            except Exception as error:
                raise classify("write a table file in", self._directory, error) from error
