"""The classification of storage errors, and the latch that carries fatal ones to the member."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from dualmode.errors import CorruptionError, InUseError, NoSpaceError, StorageError
from dualmode.storage.failures import (
    CORRUPTION_MARKER,
    REPLACE_OR_RESTORE,
    FailureLatch,
    classify,
    corruption,
    naming_causes_at_start,
)


@pytest.mark.parametrize(
    ("error", "kind", "remedy"),
    [
        (Exception("IO error: While lock file: x/LOCK: Resource temporarily unavailable"), InUseError, "another"),
        (Exception("IO error: No space left on device: while appending"), NoSpaceError, "free some space"),
        (OSError(errno.EDQUOT, os.strerror(errno.EDQUOT)), NoSpaceError, "free some space"),
        (PermissionError("Permission denied (os error 13)"), StorageError, "belongs to"),
        (Exception("IO error: Permission denied: x"), StorageError, "must be writable"),
        (Exception("IO error: Read-only file system: x"), StorageError, "must be writable"),
        (Exception("IO error: /Corruption/checksum/7.sst: Too many open files"), StorageError, "ulimit"),
        (OSError(errno.EIO, os.strerror(errno.EIO)), StorageError, "check the disk"),
        (Exception("Corruption: block checksum mismatch in 7.sst"), CorruptionError, "restore the newest backup"),
        (Exception("IO error: No such file or directory: 7.blob"), CorruptionError, "restore the newest backup"),
    ],
)
def test_rocksdb_and_os_errors_map_to_an_exception_type_and_a_suggested_remedy(
    error: Exception, kind: type[StorageError], remedy: str
) -> None:
    failure = classify("read the store in", Path("/data"), error)
    assert type(failure) is kind
    assert remedy in str(failure)
    assert "/data" in str(failure)


def test_transient_errors_are_not_recorded_as_fatal(tmp_path: Path) -> None:
    """The latch records storage errors. After a fatal one, `check` raises, and corruption also leaves a marker file."""
    latch = FailureLatch(tmp_path)
    for text in ("IO error: Too many open files", "IO error: No space left on device"):
        latch.record("read", Exception(text))
    latch.check()
    assert not list(tmp_path.iterdir())


def test_an_unreadable_device_is_fatal(tmp_path: Path) -> None:
    latch = FailureLatch(tmp_path)
    latch.record("read", Exception("IO error: While pread: 7.sst: Input/output error"))
    with pytest.raises(StorageError, match="check the disk"):
        latch.check()


def test_the_first_corruption_is_raised_by_later_checks_and_written_to_the_marker_file(tmp_path: Path) -> None:
    latch = FailureLatch(tmp_path)
    latch.report_corruption("first")
    latch.report_corruption("second")
    with pytest.raises(CorruptionError, match="first"):
        latch.check()
    assert "first" in (tmp_path / CORRUPTION_MARKER).read_text()


def test_at_a_start_only_a_corruption_without_advice_of_its_own_gets_the_possible_causes() -> None:
    with pytest.raises(CorruptionError) as general, naming_causes_at_start():
        raise corruption(Path("store"), "a row is missing")
    assert "a row is missing; files were damaged or lost" in str(general.value)
    assert str(general.value).count(REPLACE_OR_RESTORE) == 1
    with pytest.raises(CorruptionError, match=r"a row is missing; its own advice$"), naming_causes_at_start():
        raise corruption(Path("store"), "a row is missing", "its own advice")
