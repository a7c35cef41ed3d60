"""The advice of a backup that does not fit."""

import os

import pytest

from dualmode.backups.errors import DiskFullError
from dualmode.backups.locations.space import require_space
from dualmode.runtime import platform


@pytest.mark.parametrize(
    ("free_bytes", "size_bytes", "helps"),
    [(0, 0, False), (4096, 0, False), (10**7, 10**7 - 4096, False), (10**7, 0, True), (10**7, 9 * 10**6, True)],
)
def test_a_lower_reserve_is_advised_only_if_that_yields_space(tmp_path, monkeypatch, free_bytes, size_bytes, helps):
    status = os.statvfs_result((1, 1, 10**9, 0, free_bytes, 0, 0, 0, 0, 255))
    monkeypatch.setattr(platform, "disk_status", lambda _: status)
    with pytest.raises(DiskFullError, match="free some space") as raised:
        require_space(tmp_path, size_bytes, None)
    assert ("--reserve-bytes 0" in str(raised.value)) == helps
