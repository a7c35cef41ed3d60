"""The report of a member that has opened its data."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from dualmode.member.directory.open_member import Bootstrap, JoinedCluster, open_member
from dualmode.member.startup.reporter import starting_report
from dualmode.member.state.cluster.conf_changes import promote_change
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.data_dir_identity import KnownDataDirs
from dualmode.raft import Entry, EntryType
from dualmode.raft.log_end import LogEnd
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
