"""A leader's decision about a lease never reaches a later lease with the same ID, nor a keep-alive an earlier one."""

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.peer.renewal_batches import RETRY
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.harness import running_member, submit
from tests.member.lease.fakes import FakeStream
from tests.member.replica.held_disk import HeldDisk

#: The ID of the lease that is granted again, and that of a lease which is left alone.
REUSED, OTHER = 1, 2


@pytest.mark.parametrize("is_checkpoint", [False, True])
@pytest.mark.parametrize(("is_grant_logged", "is_held_back"), [(False, True), (True, False), (True, True)])
async def test_a_lease_that_is_granted_again_keeps_its_ttl(
    tmp_path, mock_clock, is_checkpoint, is_held_back, is_grant_logged
):
    """The new grant is queued or logged when the leader decides. A decision that is held back outwaits its sync."""
    disk = HeldDisk()
    options = {"lease_checkpoint": is_checkpoint, "lease_checkpoint_interval_seconds": 3.0}
    async with running_member(tmp_path, environment=disk.environment, **options) as member:
        for lease_id in (REUSED, OTHER):
            await submit(member, pb.LeaseGrantRequest(ID=lease_id, TTL=10 if is_checkpoint else 3))
        replica, disk.is_holding = member.replica, True

        async def settle(is_refusing, seconds=0.0):
            """Let time pass. A leader refuses proposals while it transfers its leadership."""
            replica.node.core.transferee = 77 if is_refusing else 0
            mock_clock.jump(seconds)
            await trio.testing.wait_all_tasks_blocked()

        for request in (pb.LeaseRevokeRequest(ID=REUSED), pb.LeaseGrantRequest(ID=REUSED, TTL=600)):
            replica.pending.propose(request.SerializeToString(), request, AwaitableReply())
        await settle(not is_grant_logged)
        await settle(is_held_back, 3.6)
        if not is_grant_logged:
            await settle(False, 0.11)
        disk.is_holding = False
        await disk.finish_sync()
        await settle(False, 0.11)
        await submit(member, pb.PutRequest(key=b"after the decisions"))

        assert member.lessor.get(REUSED).span_seconds == 600
        if not is_checkpoint:
            assert not member.lessor.has(OTHER)
        elif is_grant_logged:
            assert member.lessor.get(OTHER).span_seconds < 10


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_a_keep_alive_waits_for_a_new_grant_that_a_follower_may_have_acknowledged(tmp_path, is_forwarded):
    disk = HeldDisk()
    async with running_member(tmp_path, environment=disk.environment) as member, trio.open_nursery() as nursery:
        for lease_id in (REUSED, OTHER):
            await submit(member, pb.LeaseGrantRequest(ID=lease_id, TTL=600))
        disk.is_holding = True
        for request in (pb.LeaseRevokeRequest(ID=REUSED), pb.LeaseGrantRequest(ID=REUSED, TTL=60)):
            assert member.services.lease.renew_immediately([REUSED]) == [600]
            member.replica.pending.propose(request.SerializeToString(), request, AwaitableReply())
            await trio.testing.wait_all_tasks_blocked()

        if is_forwarded:
            assert member.services.lease.renew_immediately([OTHER, REUSED]) is None
            assert await member.services.lease.renew_as_leader([OTHER, REUSED]) == [600, RETRY]
        stream = FakeStream(OTHER, REUSED)
        nursery.start_soon(member.services.lease.keep_alive, stream)
        await trio.testing.wait_all_tasks_blocked()
        disk.is_holding = False
        await disk.finish_sync()
    assert [response.TTL for response in stream.responses] == [600, 60]
