"""--max-wals limits the WAL files that remain after log snapshots."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.storage.wal.files import list_segments
from tests.member.harness import running_member, submit

SEGMENT_BYTES = 1 << 16


@pytest.mark.parametrize("max_wals", [0, 1, 5])
async def test_max_wals_limits_the_number_of_wal_files(tmp_path: Path, max_wals: int) -> None:
    """A limit of 0 keeps all files, which are numbered from 0."""
    kept = load("member", [f"--max-wals={max_wals}"], {}).settings(Mode.MEMBER).core.wal_segments_kept
    async with running_member(
        tmp_path, segment_bytes=SEGMENT_BYTES, snapshot_count=1, wal_segments_kept=kept
    ) as member:
        # The small values move the log snapshot into the last file, so that no other file is needed for recovery.
        for size_bytes in [SEGMENT_BYTES] * 10 + [1] * 4:
            await submit(member, pb.PutRequest(key=b"k", value=bytes(size_bytes)))
            await member.compactors.log.wait_until_taken()
    numbers = [number for number, _, _ in list_segments(tmp_path / "member" / "wal")]
    assert numbers[-1] >= 9
    assert len(numbers) == (max_wals or numbers[-1] + 1)
