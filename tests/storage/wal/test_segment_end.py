"""Zeros are written ahead of the log's end in chunks, but only into preallocated space."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from dualmode.storage.wal.segment_end import ZEROS_AHEAD_BYTES, SegmentEnd
from tests.storage.wal.disk import FaultyDisk, no_space_error

PREALLOCATED_BYTES = 3 * ZEROS_AHEAD_BYTES
RECORD = b"r" * 4096


def segment_end(
    path: Path, preallocated_bytes: int = PREALLOCATED_BYTES, is_synced: bool = True
) -> tuple[SegmentEnd, FaultyDisk]:
    path.write_bytes(bytes(preallocated_bytes))
    disk = FaultyDisk()
    return SegmentEnd(os.open(path, os.O_RDWR), 0, disk.calls, is_synced), disk


def test_large_records_are_not_written_twice_as_zeros(tmp_path: Path) -> None:
    end, disk = segment_end(tmp_path / "segment")
    for record in (RECORD * 25, RECORD * 25, RECORD):
        end.write(record)
    assert disk.call_log.count("write") == 4  # Zeros follow only the small one.
    assert (tmp_path / "segment").read_bytes().rstrip(b"\0") == RECORD * 51
    os.close(end.descriptor)


def test_preallocated_space_is_zero_filled_ahead_of_the_records_in_few_writes(tmp_path: Path) -> None:
    """Zeros are written in large chunks ahead of the log's end, so that later syncs need no metadata update."""
    end, disk = segment_end(tmp_path / "segment")
    records = PREALLOCATED_BYTES // len(RECORD)
    for _ in range(records):
        end.write(RECORD)
        end.sync()
    assert 2 <= disk.call_log.count("write") - records <= PREALLOCATED_BYTES // ZEROS_AHEAD_BYTES
    assert (tmp_path / "segment").read_bytes() == RECORD * records
    os.close(end.descriptor)


@pytest.mark.parametrize(
    ("preallocated_bytes", "is_synced"), [(ZEROS_AHEAD_BYTES, True), (0, True), (PREALLOCATED_BYTES, False)]
)
def test_no_zeros_are_written_without_preallocation_or_syncs(
    tmp_path: Path, preallocated_bytes: int, is_synced: bool
) -> None:
    """Zero-filling ahead of the log's end speeds up syncs. It is skipped unless a whole preallocated chunk remains."""
    end, disk = segment_end(tmp_path / "segment", preallocated_bytes, is_synced)
    end.write(RECORD)
    end.write(RECORD)
    assert disk.call_log == ["write", "write"]
    assert (tmp_path / "segment").stat().st_size == max(preallocated_bytes, 2 * len(RECORD))
    os.close(end.descriptor)


def test_a_record_is_written_even_if_zero_filling_runs_out_of_space(tmp_path: Path) -> None:
    """Only the write of zeros ahead of the log's end (`record_type` 0) fails, and it is not repeated."""
    end, disk = segment_end(tmp_path / "segment")
    disk.faults["write"] = lambda: no_space_error() if disk.record_type == 0 else None
    end.write(RECORD)
    end.write(RECORD)
    end.sync()
    assert disk.call_log.count("write") == 3
    assert (tmp_path / "segment").read_bytes()[: 3 * len(RECORD)] == RECORD * 2 + bytes(len(RECORD))
    os.close(end.descriptor)
