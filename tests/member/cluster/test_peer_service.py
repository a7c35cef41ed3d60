"""The state that a member reports to its peers."""

import os
from dataclasses import replace

from dualmode.member.cluster.peer_service import MemberPeerService
from tests.member.harness import QUICK_DISK, running_member


async def test_a_member_offers_a_snapshot_its_free_space_except_for_the_reserve(tmp_path):
    """The disk has 1,000 MB, of which 500 MB are free and 100 MB are the reserve."""
    disk = os.statvfs_result((10**6, 10**6, 1000, 500, 500, 0, 0, 0, 0, 255))
    async with running_member(tmp_path, environment=replace(QUICK_DISK, statvfs=lambda _: disk)) as member:
        parts = member.replica, member.state, member.services.cluster, member.services.lease, member.calls.hasher
        assert MemberPeerService(member.settings, *parts).state().snapshot_space_bytes == 400 * 10**6
