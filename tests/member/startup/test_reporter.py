"""The report of a member that has opened its data."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import CoreSettings
from dualmode.edge.flusher import Flusher
from dualmode.member.directory.open_member import Bootstrap, JoinedCluster, open_member
from dualmode.member.server import MemberServer
from dualmode.member.startup.reporter import running_report, starting_report
from dualmode.member.startup.reports import State
from dualmode.member.state.cluster.conf_changes import promote_change
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.data_dir_identity import KnownDataDirs
from dualmode.raft import Entry, EntryType
from dualmode.raft.log_end import LogEnd
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until
from tests.member.cluster.group import stable_group
from tests.member.harness import submit
from tests.member.startup.reports import empty_report, members


def test_a_starting_report_includes_committed_membership_changes_that_the_store_lacks(tmp_path: Path) -> None:
    """A starting member reports its state to its peers. The three bootstrap entries are only in the log so far."""
    bootstrap = Bootstrap("m0", {member.name: member.peer_urls for member in members(3)}, "token")
    with closing(open_member(tmp_path, tmp_path / "wal", bootstrap, segment_bytes=65536)) as opened:
        report = starting_report(empty_report(0), opened, KnownDataDirs(), max_learners=1)
        assert Membership(opened.store).members() == []
    assert sorted(member.name for member in report.members) == ["m0", "m1", "m2"]
    assert (report.applied_index, report.log_end) == (3, LogEnd(1, 3))
    assert not report.is_only_learner


def test_a_learner_counts_as_a_voter_once_its_log_has_a_promotion(tmp_path: Path) -> None:
    """`is_only_learner` reports that no log entry has made this member (ID 3) a voter, committed or not."""
    bootstrap = Bootstrap("m2", {}, "", JoinedCluster(3, 9, members(3)))
    with closing(open_member(tmp_path, tmp_path / "wal", bootstrap, segment_bytes=65536)) as opened:
        opened.raft_storage.append([Entry(EntryType.NORMAL, 1, 1, b"")])
        assert starting_report(empty_report(2), opened, KnownDataDirs(), max_learners=1).is_only_learner
        opened.raft_storage.append([Entry(EntryType.CONF_CHANGE, 1, 2, promote_change(0, 3).encode())])
        assert not starting_report(empty_report(2), opened, KnownDataDirs(), max_learners=1).is_only_learner


async def test_running_members_report_their_role_their_log_and_what_the_others_have(tmp_path: Path) -> None:
    """Term 2 starts at entry 4. Three members have entry 5, two have entry 6, and only the leader has entry 7."""
    put, data_dirs = pb.PutRequest(key=b"a"), KnownDataDirs()
    async with stable_group(tmp_path) as group:
        leader = await group.leader()
        lagging, current = (member for member in group.members.values() if member is not leader)
        await submit(leader, put)
        await group.assert_converged()
        await until(lambda: leader.replica.lowest_match_index == 5)
        group.isolate(lagging)
        await submit(leader, put)
        group.isolate(current)
        leader.replica.pending.propose(put.SerializeToString(), put, AwaitableReply())
        await until(lambda: leader.replica.node.last_index == 7)

        reached = {lagging.opened.member_id: 5, current.opened.member_id: 6}
        for member, committed, last, of_role in (
            (leader, 6, 7, {"is_leader": True, "reached": reached}),
            (lagging, 5, 5, {}),
        ):
            assert running_report(empty_report(0), member, data_dirs) == replace(
                empty_report(0, **of_role),
                state=State.RUNNING,
                cluster_id=leader.opened.cluster_id,
                member_id=member.opened.member_id,
                members=tuple(leader.state.membership.members()),
                data_dirs={member.opened.member_id: data_dirs.own.id},
                has_leader=True,
                term=2,
                term_starts=(LogEnd(1, 3), LogEnd(2, 4)),
                applied_index=committed,
                committed=LogEnd(2, committed),
                log_end=LogEnd(2, last),
            )


async def test_a_member_that_has_just_joined_reports_that_it_is_only_a_learner_without_a_leader(tmp_path: Path) -> None:
    bootstrap = Bootstrap("m2", {}, "", JoinedCluster(3, 9, members(3)))
    with closing(open_member(tmp_path, tmp_path / "wal", bootstrap, segment_bytes=65536)) as opened:
        member = MemberServer(CoreSettings(tmp_path), opened, Flusher())
        report = running_report(empty_report(2), member, KnownDataDirs())
    assert (report.is_only_learner, report.has_leader) == (True, False)
