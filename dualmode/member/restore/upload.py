"""The files of one restore on one member. Everything here blocks, and so runs in a thread."""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from dualmode import limits
from dualmode.api import dualmodepb
from dualmode.api.key_range import prefix_end
from dualmode.errors import StorageError
from dualmode.member.directory import store_directories
from dualmode.member.snapshots.file import pause
from dualmode.member.state.auth.accounts import Accounts
from dualmode.runtime import platform
from dualmode.runtime.directories import sync_directory
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store

#: Far above any real revision, and far below the point at which one would overflow.
MAX_REVISION: Final = 1 << 60
#: About how many bytes of rows `write_runs` writes between two checks of the space.
_CHECKED_BYTES: Final = 1 << 20
#: The small records of one run. Reading them again in the order of their keys would decompress the file many times.
_KEPT_BYTES: Final = 32 << 20


def over_quota(record_bytes: int) -> str:
    """Return the reason for which a member refuses a state of this size."""
    return f"the state has {record_bytes:,} bytes, which exceeds its quota; raise --quota-backend-bytes"


def _check_state(store: Store) -> None:
    """Raise `StorageError` or `DecodeError` for rows that would stop every member once the switch is committed."""
    accounts = Accounts(store)
    if max(store.revision, accounts.revision) > MAX_REVISION:
        raise StorageError("its revision or its auth revision is damaged")
    users, _, _ = accounts.users(), accounts.roles(), store.leases.all()
    if accounts.is_enabled and not any(user.name == b"root" and "root" in user.roles for user in users):
        raise StorageError("it has authentication enabled, but no user root with the role root")
    marks = rows.history_prefix(b"")  # The records without a key, which only carry a revision.
    keys = store.backend.count(rows.HEAD, rows.HEAD_END)
    if store.state.record_count != keys + store.backend.count(marks, prefix_end(marks)):
        raise StorageError("it has earlier versions of keys")  # `carrying.py` replaces only the newest.


class Upload:
    """A compressed database that is received and then turned into the staged store.

    A member that restarts before it has that store receives the file again, so a power cut cannot damage it.
    """

    def __init__(self, member_dir: Path, restore: dualmodepb.RestoreRequest) -> None:
        self.restore = restore
        self.received_bytes = 0
        self.loaded_bytes = 0
        #: Why this member cannot stage the store. Its files have then been deleted.
        self.error = ""
        self.was_staged = False
        self._member_dir = member_dir
        self._file = store_directories.uploaded(member_dir, restore.id)
        self._digest = hashlib.sha256()
        self._flushed_bytes = 0

    def is_staged(self) -> bool:
        """Return whether the store is complete and durable. Raises `OSError`."""
        if not store_directories.staged(self._member_dir, self.restore.id).is_dir():
            return False
        sync_directory(self._member_dir)  # A kill may have come between the renaming and its sync.
        return True

    def append(self, offset: int, data: bytes) -> None:
        """Write the part of a chunk that continues the file, if it has one."""
        new = data[self.received_bytes - offset : self.restore.size - offset]
        if self.error or not new or not 0 <= offset <= self.received_bytes:
            return
        flags = os.O_WRONLY | os.O_CREAT | (os.O_APPEND if self.received_bytes else os.O_TRUNC)
        try:
            with open(os.open(self._file, flags, 0o600), "ab") as file:
                file.write(new)
                # A large amount of unwritten data would delay the syncs of the log.
                if (dirty_bytes := self.received_bytes - self._flushed_bytes) >= limits.SNAPSHOT_SYNC_BYTES:
                    file.flush()
                    platform.start_write_back(file.fileno(), self._flushed_bytes, dirty_bytes)
                    self._flushed_bytes = self.received_bytes
        except OSError as error:
            self.fail(f"cannot write to {self._file}: {error.strerror}")
            return
        self._digest.update(new)
        self.received_bytes += len(new)

    def fail(self, error: str) -> None:
        """Give up, and free the space. The store must not have been reported as staged."""
        store_directories.drop_staged(self._member_dir, self.restore.id)
        self.error = error  # The event loop reports this immediately, and the next attempt may need the space.

    def load(self, engine: str, quota_bytes: float, check_space: Callable[[int], None]) -> None:
        """Create the staged store atomically from the complete file, or else set `error`.

        `check_space` raises `NoSpaceError` unless the disk can spare that many bytes.
        """
        loading = store_directories.staging(self._member_dir, self.restore.id)
        try:
            if self._digest.digest() != self.restore.sha256:
                raise StorageError("its copy of the file has another hash")
            shutil.rmtree(loading, ignore_errors=True)
            self._fill(loading, engine, quota_bytes, check_space)
            self._file.unlink()
            loading.rename(store_directories.staged(self._member_dir, self.restore.id))
            self.was_staged = True
        except (StorageError, OSError, DecodeError) as error:
            self.fail(f"cannot load the state: {error}")

    def _fill(self, directory: Path, engine: str, quota_bytes: float, check_space: Callable[[int], None]) -> None:
        # Imported late: few members ever restore.
        from dualmode.storage.bbolt.compressed import CompressedData
        from dualmode.storage.bbolt.load import load
        from dualmode.storage.bbolt.reader import BboltFile
        from dualmode.storage.bbolt.record_tables import write_runs

        with self._file.open("rb") as file, closing(Backend.open(directory, new_engine=engine)) as backend:
            database = BboltFile(CompressedData(file))  # It validates each page that the loading reads.

            def between_rows() -> None:
                pause()
                check_space(2 * _CHECKED_BYTES)
                self.loaded_bytes += _CHECKED_BYTES

            loaded = load(
                database, backend, write_runs(database, backend, check_space=between_rows, max_kept_bytes=_KEPT_BYTES)
            )
            if loaded.state.record_bytes >= quota_bytes:
                raise StorageError(over_quota(loaded.state.record_bytes))
            loaded.write_state(backend, 0, 0)
            _check_state(Store(backend))
            backend.flush()
