"""Lease checkpoints preserve the remaining TTL across a restart when they are enabled."""

from pathlib import Path

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.server import MemberServer
from tests.member.harness import running_member, submit

LEASE = 7


async def grant_lease(member: MemberServer) -> None:
    member.state.membership.cluster_version = "3.5.0"  # from 3.6 on checkpoints are kept in any case
    await submit(member, pb.LeaseGrantRequest(ID=LEASE, TTL=500))


def remaining_seconds(member: MemberServer) -> int:
    lease = member.lessor.get(LEASE)
    assert lease is not None
    return lease.remaining_seconds


SHORT_INTERVALS = {"lease_checkpoint_interval_seconds": 1.1, "lease_expiry_interval_seconds": 0.05}


@pytest.mark.slow
@pytest.mark.parametrize("is_persisted", [False, True])
async def test_a_checkpoint_preserves_the_remaining_ttl(tmp_path: Path, is_persisted: bool) -> None:
    """The lease has a TTL of 500 s. `remaining_seconds` is its last checkpoint, or 0 if it has none.

    At cluster version 3.5, the checkpoint survives a restart only with `lease_checkpoint_persist`.
    """
    options = {**SHORT_INTERVALS, "lease_checkpoint": True, "lease_checkpoint_persist": is_persisted}
    async with running_member(tmp_path, **options) as member:
        await grant_lease(member)
        with trio.fail_after(10):
            while not remaining_seconds(member):
                await trio.testing.wait_all_tasks_blocked(0.02)
        assert 490 < remaining_seconds(member) < 500
    async with running_member(tmp_path, **options) as member:
        assert (remaining_seconds(member) > 0) is is_persisted


async def test_checkpoints_are_disabled_by_default(tmp_path: Path) -> None:
    """No checkpoint is due even 400 s into a 500 s lease. The 10 is the maximum number to return."""
    async with running_member(tmp_path, **SHORT_INTERVALS) as member:
        await grant_lease(member)
        assert member.lessor.due_checkpoints(trio.current_time() + 400, 10) == []
