"""Member metrics that are not plain counters."""

from pathlib import Path

import pytest

from dualmode.member.metric_bindings import bindings
from tests.member.harness import running_member


@pytest.mark.parametrize(("quota_bytes", "expected"), [(1000, 1000), (None, -1)])
async def test_a_disabled_quota_is_not_reported_as_a_full_store(
    tmp_path: Path, quota_bytes: int | None, expected: int
) -> None:
    """Alerts divide the size by the quota, so a quota of 0 would exceed every threshold."""
    async with running_member(tmp_path, quota_bytes=quota_bytes) as member:
        assert bindings(member)["etcd_server_quota_backend_bytes"]() == expected


async def test_hashes_are_timed(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        hasher, values = member.calls.hasher, bindings(member)
        await hasher.everything()
        await hasher.by_revision(0)
        await hasher.by_revision(0)
        assert values["etcd_mvcc_hash_duration_seconds"]().count == 1
        assert values["etcd_mvcc_hash_rev_duration_seconds"]().count == 2
