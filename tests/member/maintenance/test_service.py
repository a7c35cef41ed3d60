"""The Maintenance service of a running member."""

import math
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, FilesInUseError, RpcError
from dualmode.member.maintenance.facts import MemberFacts
from dualmode.member.server import MemberServer
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.harness import running_member
from tests.rpc.calling import call_unary

GET, ACTIVATE, DEACTIVATE = range(3)
VALIDATE, ENABLE, CANCEL = range(3)
NOSPACE = 1


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[MemberServer]:
    async with running_member(tmp_path) as running:
        yield running


async def call(member: MemberServer, name: str, **fields: Any) -> Any:
    """Call a method of the service by name, as a client would."""
    method = next(method for method in member.methods() if method.name == name)
    with trio.fail_after(20):
        response = await call_unary(method.handler, method.request(**fields).SerializeToString())  # type: ignore[arg-type]
    return method.response.FromString(response)


async def expect_error(member: MemberServer, name: str, **fields: Any) -> RpcError:
    with pytest.raises(RpcError) as caught:
        await call(member, name, **fields)
    return caught.value


async def test_status_reports_the_revision_leader_and_sizes(member: MemberServer) -> None:
    await call(member, "Put", key=b"a", value=b"1")
    status = await call(member, "Status")
    assert status.header.revision == 2
    assert status.leader == status.header.member_id
    assert status.raftIndex == status.raftAppliedIndex
    assert status.dbSize == member.opened.store.total_size
    assert status.dbSizeQuota == 2 * 1024**3
    assert list(status.errors) == []
    assert not status.isLearner


async def test_status_lists_alarms(member: MemberServer) -> None:
    await call(member, "Alarm", action=ACTIVATE, memberID=5, alarm=NOSPACE)
    await call(member, "Alarm", action=ACTIVATE, alarm=2)  # member ID 0, which the text format omits
    await call(member, "Alarm", action=ACTIVATE, memberID=7, alarm=9)  # an unknown type is raised like any other
    assert set((await call(member, "Status")).errors) == {
        "memberID:5 alarm:NOSPACE ",
        "alarm:CORRUPT ",
        "memberID:7 alarm:9 ",
    }
    assert sorted(MemberFacts(member.replica, member.state).alarms) == ["CORRUPT", "NOSPACE", "UNKNOWN"]


@pytest.mark.slow
async def test_exceeding_the_quota_raises_an_alarm_and_disarming_restores_writes(tmp_path: Path) -> None:
    async with running_member(tmp_path, quota_bytes=4000) as member:
        value = b"v" * 1000
        error = None
        while error is None:
            try:
                await call(member, "Put", key=b"a", value=value)
            except RpcError as raised:
                error = raised
        assert error == errors.NO_SPACE
        alarms = (await call(member, "Alarm", action=GET)).alarms
        assert [alarm.alarm for alarm in alarms] == [NOSPACE]
        # The alarm now rejects even writes that would fit, but space can still be freed.
        assert await expect_error(member, "Put", key=b"a") == errors.NO_SPACE
        assert await expect_error(member, "LeaseGrant", TTL=5) == errors.NO_SPACE
        await call(member, "DeleteRange", key=b"a")
        await call(member, "Compact", revision=member.opened.store.revision, physical=True)
    async with running_member(tmp_path, quota_bytes=4000) as member:
        assert await expect_error(member, "Put", key=b"a") == errors.NO_SPACE
        await call(member, "Alarm", action=DEACTIVATE, memberID=alarms[0].memberID, alarm=NOSPACE)
        await call(member, "Put", key=b"a", value=value)


async def test_a_batch_that_exceeds_the_quota_is_applied_but_returns_no_space(tmp_path: Path) -> None:
    async with running_member(tmp_path, quota_bytes=3000) as member:
        replies = [AwaitableReply() for _ in range(4)]
        for number, reply in enumerate(replies):
            put = pb.PutRequest(key=b"%d" % number, value=b"v" * 1000)
            member.replica.pending.propose(put.SerializeToString(), put, reply)
        for reply in replies[:2]:
            await reply.result()
        # All were admitted while the store was empty. Those past the quota were applied but returned NO_SPACE.
        for reply in replies[2:]:
            with pytest.raises(RpcError) as caught:
                await reply.result()
            assert caught.value == errors.NO_SPACE
        assert member.opened.store.count(b"\0", b"\0") == 4
        with trio.fail_after(20):
            while not member.state.alarms.is_raised(NOSPACE):
                await trio.testing.wait_all_tasks_blocked()


async def test_without_a_quota_a_put_succeeds_and_status_reports_a_quota_of_minus_one(tmp_path: Path) -> None:
    async with running_member(tmp_path, quota_bytes=None) as member:
        await call(member, "Put", key=b"a")
        assert (await call(member, "Status")).dbSizeQuota == -1


@pytest.mark.slow
async def test_incremental_hash_kv_equals_the_direct_hash(member: MemberServer) -> None:
    for number in range(300):
        await call(member, "Put", key=b"%d" % (number % 7), value=b"v" * number)
    await call(member, "Compact", revision=100, physical=True)
    for revision in (0, 100, 200):
        response = await call(member, "HashKV", revision=revision)
        expected = member.opened.store.hash_by_revision(revision)
        assert (response.hash, response.compact_revision) == (expected.hash, 100)
        assert response.hash_revision == (revision or 301)
        assert response.header.revision == 301
    assert await expect_error(member, "HashKV", revision=99) == errors.COMPACTED
    assert await expect_error(member, "HashKV", revision=999) == errors.FUTURE_REVISION


async def test_hash_covers_both_keys_and_leases(member: MemberServer) -> None:
    empty = (await call(member, "Hash")).hash
    assert (await call(member, "Hash")).hash == empty
    await call(member, "LeaseGrant", ID=7, TTL=50)
    leased = (await call(member, "Hash")).hash
    await call(member, "Put", key=b"a")
    assert len({empty, leased, (await call(member, "Hash")).hash}) == 3


async def test_hash_and_its_header_share_one_revision(member: MemberServer) -> None:
    """Other clients write while the hash is computed."""

    class SlowHasher:
        async def everything(self) -> tuple[int, int]:
            revision = member.opened.store.revision
            await call(member, "Put", key=b"later")
            return 5, revision

    member.services.maintenance._hasher = SlowHasher()  # type: ignore[assignment]
    response = await call(member, "Hash")
    assert (response.hash, response.header.revision) == (5, 1)


async def test_defragmentation_reports_its_start_and_end_and_preserves_data(member: MemberServer) -> None:
    notifications: list[bool] = []
    member.services.maintenance.on_defragmentation = notifications.append
    await call(member, "Put", key=b"a", value=b"1")
    response = await call(member, "Defragment")
    assert not response.HasField("header")
    assert notifications == [True, False]
    assert (await call(member, "Range", key=b"a")).kvs[0].value == b"1"


@pytest.mark.parametrize("pauses", [3, math.inf])
async def test_a_defragmentation_continues_where_it_has_paused_for_reads_but_does_not_wait_for_ever(
    member: MemberServer, monkeypatch: pytest.MonkeyPatch, pauses: float
) -> None:
    starts = []

    def compact(_: object, low: bytes, high: bytes) -> None:
        starts.append(low)
        if len(starts) <= pauses:
            error = FilesInUseError("in use")
            error.next_row = b"Kmiddle"
            raise error

    monkeypatch.setattr("dualmode.member.maintenance.service._FILES_IN_USE_POLL_SECONDS", 0.001)
    monkeypatch.setattr("dualmode.member.maintenance.service.FILES_IN_USE_SECONDS", 0.01 if pauses > 3 else 100)
    monkeypatch.setattr(type(member.store.backend._engine), "compact", compact)
    if pauses > 3:
        with pytest.raises(RpcError, match="in use") as raised:
            await call(member, "Defragment")
        assert raised.value.code is Code.RESOURCE_EXHAUSTED
    else:
        await call(member, "Defragment")
        assert starts[:5] == [b"K", b"Kmiddle", b"Kmiddle", b"Kmiddle", b"R"]


async def test_each_pause_of_a_defragmentation_has_its_own_time_limit(
    member: MemberServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a limit of 0, a second failure at the same row ends the call, but a pause at a later row does not."""
    starts, pauses = [], [b"K1", b"K2", b"K3", b"K3"]

    def compact(_: object, low: bytes, high: bytes) -> None:
        error = FilesInUseError("in use")
        error.next_row = pauses[len(starts)]
        starts.append(low)
        raise error

    monkeypatch.setattr("dualmode.member.maintenance.service._FILES_IN_USE_POLL_SECONDS", 0.001)
    monkeypatch.setattr("dualmode.member.maintenance.service.FILES_IN_USE_SECONDS", 0)
    monkeypatch.setattr(type(member.store.backend._engine), "compact", compact)
    with pytest.raises(RpcError, match="in use"):
        await call(member, "Defragment")
    assert starts == [b"K", b"K1", b"K2", b"K3"]


async def test_move_leader_in_a_single_member_cluster_accepts_only_its_own_id(member: MemberServer) -> None:
    own_id = member.opened.member_id
    assert await expect_error(member, "MoveLeader", targetID=own_id + 1) == errors.BAD_LEADER_TRANSFEREE
    assert await expect_error(member, "MoveLeader") == errors.BAD_LEADER_TRANSFEREE
    assert not (await call(member, "MoveLeader", targetID=own_id)).HasField("header")


async def test_a_downgrade_is_validated_enabled_and_canceled(member: MemberServer) -> None:
    member.replica.applying.in_batch(lambda store: member.state.membership.set_cluster_version("3.6.0"))
    assert (
        await expect_error(member, "Downgrade", action=VALIDATE, version="x") == errors.WRONG_DOWNGRADE_VERSION_FORMAT
    )
    assert await expect_error(member, "Downgrade", action=VALIDATE, version="3.4") == errors.INVALID_DOWNGRADE_TARGET
    assert (await call(member, "Downgrade", action=VALIDATE, version="3.5.0")).version == "3.6"
    assert (await call(member, "Downgrade", action=ENABLE, version="3.5")).version == "3.6"
    info = (await call(member, "Status")).downgradeInfo
    assert (info.enabled, info.targetVersion) == (True, "3.5.0")
    assert await expect_error(member, "Downgrade", action=ENABLE, version="3.5.0") == errors.DOWNGRADE_IN_PROCESS
    for _ in range(2):  # canceling also succeeds if no downgrade is in progress
        assert (await call(member, "Downgrade", action=CANCEL)).version == "3.6"
        assert not (await call(member, "Status")).downgradeInfo.enabled
    assert "unknown method" in (await expect_error(member, "Downgrade", action=9)).message
