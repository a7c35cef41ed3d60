"""The files of a RocksDB database, as members send them to each other.

Table and blob files never change once the MANIFEST lists them, and the MANIFEST only grows. Links to the former and a
copy of the latter are therefore what a crash would have left. That may include files which the MANIFEST does not list,
such as the output of a running compaction, and RocksDB deletes those when it opens the copy. RocksDB's own checkpoint
is not used, because the binding holds the GIL through its flush and its syncs.

The options, the identity and RocksDB's logs stay with the member that wrote them.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import IO, Final

from rocksdict import IngestExternalFileOptions, Rdict

from dualmode import limits
from dualmode.storage.engines.rocksdb.column_families import Database
from dualmode.storage.engines.rocksdb.options import options_for
from dualmode.storage.failures import classify, corruption

_DATA_FILE: Final = re.compile(r"[0-9]{1,20}\.(sst|blob)")
_SHARED_FILE: Final = re.compile(rf"{_DATA_FILE.pattern}|MANIFEST-[0-9]{{1,20}}|CURRENT")
_OPTIONS_FILE: Final = re.compile("OPTIONS-[0-9]+")
_VERSION: Final = re.compile(rb"rocksdb_version=([0-9.]+)")
#: Each attempt links only the files that are new since the previous one, so the later ones are short.
_LINK_ATTEMPTS: Final = 20
#: The number of table files, or of rows, that are verified between two pauses.
_VERIFIED_FILES: Final = 8
_VERIFIED_ROWS: Final = 512


class RocksDbFiles:
    """The `SharedFiles` of an open database."""

    def __init__(self, directory: Path, database: Database) -> None:
        self._directory = directory
        self._database = database
        self._format = ""

    @property
    def format(self) -> str:
        if not self._format:
            with suppress(OSError, ValueError):  # RocksDB may be replacing the file.
                name = max(filter(_OPTIONS_FILE.fullmatch, os.listdir(self._directory)), key=_in_numeric_order)
                if version := _VERSION.search((self._directory / name).read_bytes()):
                    self._format = f"rocksdb {version[1].decode()}"
        return self._format

    def is_shared(self, name: str) -> bool:
        return _SHARED_FILE.fullmatch(name) is not None

    def link_into(self, target: Path) -> None:
        linked: set[str] = set()
        for _ in range(_LINK_ATTEMPTS):
            name = self._manifest_name()
            with (self._directory / name).open("rb") as manifest:
                size_bytes = os.fstat(manifest.fileno()).st_size
                present = set(filter(_DATA_FILE.fullmatch, os.listdir(self._directory)))
                for new in present - linked:
                    with suppress(FileNotFoundError):
                        os.link(self._directory / new, target / new)
                        linked.add(new)
                # RocksDB deletes a file only after the MANIFEST has dropped it. If that is unchanged, none is missing.
                if (os.fstat(manifest.fileno()).st_size, self._manifest_name()) == (size_bytes, name):
                    for obsolete in linked - present:
                        (target / obsolete).unlink()
                    _copy_start(manifest, size_bytes, target / name)
                    (target / "CURRENT").write_text(f"{name}\n", encoding="ascii")
                    return
        raise OSError(f"the files in {self._directory} kept changing while they were linked")

    def _manifest_name(self) -> str:
        return (self._directory / "CURRENT").read_text(encoding="latin-1").strip()

    def verify(self, pause: Callable[[], None]) -> None:
        """Read the blocks that scans skip because a range deletion covers them. A compaction would fail on those.

        The binding lacks RocksDB's verification of checksums. Its repair reads every block of rows in each table file,
        and moves a damaged file aside, so it is run on links in a scratch directory. It also moves aside
        the files of a bulk load, which name no column family. Each of those is read as a database of its own.
        """
        names = [file["name"].lstrip("/") for file in self._database.main.live_files()]
        scratch = self._directory / "verified"
        for start in range(0, len(names), _VERIFIED_FILES):
            pause()
            try:
                damaged = self._damaged(names[start : start + _VERIFIED_FILES], scratch, pause)
            except Exception as error:
                raise classify("verify the table files in", self._directory, error) from error
            finally:
                shutil.rmtree(scratch, ignore_errors=True)
            if damaged:
                raise corruption(self._directory / min(damaged), "the table file cannot be read")

    def _damaged(self, names: list[str], scratch: Path, pause: Callable[[], None]) -> set[str]:
        scratch.mkdir(mode=0o700)
        for name in names:
            with suppress(FileNotFoundError):  # A compaction has read and replaced the file.
                _link_or_copy(self._directory / name, scratch / name)
        before = set(os.listdir(scratch))
        (scratch / "MANIFEST-000000").touch()  # The repair refuses a directory without one.
        Rdict.repair(str(scratch), options_for(read_only=True))
        moved = before - set(os.listdir(scratch))
        return {name for name in moved if not _is_intact_load(scratch / "lost" / name, pause)}


def _is_intact_load(table: Path, pause: Callable[[], None]) -> bool:
    """Return whether a table file comes from a bulk load and can be read to its end. The file is consumed."""
    options = IngestExternalFileOptions()
    options.set_move_files(True)
    database, cursor = Rdict(str(table.with_suffix(".db")), options_for(read_only=False)), None
    try:
        database.ingest_external_file([str(table)], options)
        cursor = database.iter()
        cursor.seek_to_first()
        for number in count():
            if not cursor.valid():
                break
            if number % _VERIFIED_ROWS == 0:
                pause()
            cursor.next()
        cursor.status()
    except Exception as error:
        if not str(error).startswith("Corruption"):
            raise
        return False
    finally:
        del cursor, database  # The last reference closes it.
    return True


def _in_numeric_order(name: str) -> tuple[int, str]:
    return len(name), name


def _copy_start(source: IO[bytes], size_bytes: int, path: Path) -> None:
    """Copy the first bytes of a file in chunks. The MANIFEST of a store that has long been open is large."""
    with path.open("xb") as copy:
        while chunk := source.read(min(size_bytes, limits.SNAPSHOT_READ_BYTES)):
            size_bytes -= copy.write(chunk)


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # Some file systems have no hard links.
        shutil.copyfile(source, target)
