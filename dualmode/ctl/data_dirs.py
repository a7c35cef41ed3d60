"""Decides: what commands may do with data dirs. A member knows how that is done: `main` hands it in."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol


class ProgressCallback(Protocol):
    """Hears what is being done, and how far it has come (None: it begins)."""

    def __call__(self, stage: str, count: int | None, /) -> None: ...


class DataDirs(Protocol):
    """`member.offline`: of members that do not run."""

    def restore(self, source: Path, progress: ProgressCallback, **plan: Any) -> Any:
        """From a snapshot; `plan` is that of `member.snapshots.restoring`."""

    def import_data_dir(
        self,
        source: Path,
        target: Path,
        source_wal_dir: Path | None,
        target_wal_dir: Path | None,
        progress: ProgressCallback,
        /,
    ) -> Any:
        """From an etcd's."""

    def copy_data_dir(
        self,
        source: Path,
        target: Path,
        source_wal_dir: Path | None,
        target_wal_dir: Path | None,
        progress: ProgressCallback,
        /,
    ) -> Any:
        """For a cluster of its own."""

    def export(self, data_dir: Path, target: Path, wal_dir: Path | None, progress: ProgressCallback, /) -> Any:
        """Write the member's data to an etcd snapshot file."""

    def defragment(self, data_dir: Path, /) -> Any:
        """Gives the disk back what is no longer used."""


#: They are imported when a command needs them: most do not.
LoadDataDirs = Callable[[], DataDirs]
