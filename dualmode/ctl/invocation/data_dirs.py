"""The interface through which commands work on data directories. `ctl` cannot import `member`, so `main` injects it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol


class ProgressCallback(Protocol):
    """A callback for the name of a stage and the number of items done, or None when the stage starts."""

    def __call__(self, stage: str, count: int | None, /) -> None: ...


class DataDirs(Protocol):
    """Operations on the data directories of stopped members, implemented by `member.offline`."""

    def restore(self, source: Path, progress: ProgressCallback, **plan: Any) -> Any:
        """Create a data directory from a snapshot.

        `plan` has `raises_term` and the fields of `member.offline.restoring.RestorePlan`.
        """

    def import_data_dir(
        self,
        source: Path,
        target: Path,
        source_wal_dir: Path | None,
        target_wal_dir: Path | None,
        progress: ProgressCallback,
        storage_engine: str,
        /,
    ) -> Any:
        """Convert an etcd data directory."""

    def copy_data_dir(
        self,
        source: Path,
        target: Path,
        source_wal_dir: Path | None,
        target_wal_dir: Path | None,
        progress: ProgressCallback,
        /,
    ) -> Any:
        """Copy a data directory as a new single-member cluster."""

    def export(
        self,
        data_dir: Path,
        target: Path,
        wal_dir: Path | None,
        progress: ProgressCallback,
        accepts_lost_end: bool,
        accepts_damaged_keys: bool,
        is_replaced: bool,
        /,
    ) -> Any:
        """Write the member's data to an etcd snapshot file."""

    def defragment(self, data_dir: Path, /) -> Any:
        """Reclaim unused disk space."""


#: Imports the implementation on demand, since most commands do not need it.
LoadDataDirs = Callable[[], DataDirs]
