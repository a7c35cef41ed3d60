"""Which engine a store uses. Its files decide; `--storage-engine` only chooses for a new store.

An engine's library is imported only when it is needed, so either of them may be missing.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from dualmode.errors import StorageError
from dualmode.storage.engines.interface import Engine
from dualmode.storage.failures import FailureLatch, corruption
from dualmode.storage.layout import SQLITE_FILE

AUTO: Final = "auto"
ROCKSDB: Final = "rocksdb"
SQLITE: Final = "sqlite"
NAMES: Final = (AUTO, ROCKSDB, SQLITE)
#: The file that every complete store of an engine has.
MAIN_FILES: Final = {ROCKSDB: "CURRENT", SQLITE: SQLITE_FILE}
#: The endings of the other files that hold an engine's data.
_DATA_SUFFIXES: Final = {ROCKSDB: (".sst", ".blob"), SQLITE: (".sqlite-wal",)}
#: The first release that can read a database in WAL mode without writing to it.
_MIN_SQLITE_VERSION: Final = (3, 22, 0)


def engine_of(directory: Path) -> str | None:
    """Return the engine whose files are in `directory`, even if some are missing, or None. Raises `OSError`."""
    names = os.listdir(directory) if directory.is_dir() else []
    for engine, main_file in MAIN_FILES.items():
        if main_file in names or any(name.endswith(_DATA_SUFFIXES[engine]) for name in names):
            return engine
    return None


def resolve(wanted: str) -> str:
    """Return the engine for a new store. `AUTO` means RocksDB if rocksdict is installed, whether or not it works."""
    if wanted != AUTO:
        return wanted
    return SQLITE if find_spec("rocksdict") is None else ROCKSDB


def engine_class(name: str) -> Callable[[Path, bool, FailureLatch, bool], Engine]:
    """Import the engine `name`. Raises `StorageError`, with the remedy, if this installation cannot run it."""
    if name == SQLITE:
        _check_sqlite()
        from dualmode.storage.engines.sqlite.engine import SqliteEngine

        return SqliteEngine
    _check_rocksdict()
    from dualmode.storage.engines.rocksdb.engine import RocksDbEngine

    return RocksDbEngine


def open_engine(name: str, directory: Path, read_only: bool, failures: FailureLatch, is_brief: bool) -> Engine:
    """Open or create the store of the engine `name` in `directory`. The caller classifies any exception."""
    opener, main_file = engine_class(name), directory / MAIN_FILES[name]
    if engine_of(directory) and not main_file.exists():  # The engine would create an empty store over the other files.
        raise corruption(main_file, "the file is missing")
    return opener(directory, read_only, failures, is_brief)


def _check_rocksdict() -> None:
    if find_spec("rocksdict") is None:
        raise StorageError(
            "RocksDB needs the Python package rocksdict, which is not installed. "
            "Install dualmode again with Python 3.11 to 3.14, where it includes rocksdict"
        )
    try:
        import rocksdict  # noqa: F401
    except Exception as error:
        raise StorageError(
            f"RocksDB needs the Python package rocksdict, which is installed but cannot be imported ({error}). "
            "Install dualmode again in a new environment"
        ) from error


def _check_sqlite() -> None:
    try:
        import sqlite3
    except ImportError as error:
        raise StorageError(
            f"this Python cannot import its module sqlite3 ({error}). Install dualmode again with a Python that has it"
        ) from error
    if sqlite3.sqlite_version_info < _MIN_SQLITE_VERSION:
        raise StorageError(
            f"this Python has SQLite {sqlite3.sqlite_version}, and dualmode needs at least "
            f"{'.'.join(map(str, _MIN_SQLITE_VERSION))}. Install dualmode again with a Python that has a newer SQLite"
        )
