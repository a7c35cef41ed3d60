"""The members of an imported etcd are those that it would have after a restart, whatever its database lists."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from dualmode.member.offline.etcd_data import open_etcd_data
from dualmode.member.offline.etcd_membership import import_membership
from dualmode.member.state.buckets import ScratchRows
from dualmode.member.state.cluster.conf_changes import add_change, promote_change, remove_change, update_change
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from tests.member.snapshots.etcd_dir import MEMBER, EtcdDir

OWN = replace(MEMBER, client_urls=("http://c:1",))
MOVED = ("http://moved:2380",)
VOTER = Member(7, ("http://other:2380",))
LEARNER = replace(VOTER, is_learner=True)
SECOND_LEARNER = Member(8, ("http://second:2380",), is_learner=True)
#: etcd derives an ID from the URLs and the second, so a prompt retry has the ID of the rejected attempt.
RETRIED_VOTER = replace(SECOND_LEARNER, is_learner=False)
MOVED_VOTER = replace(VOTER, peer_urls=MOVED)
MOVED_LEARNER = replace(LEARNER, peer_urls=MOVED)
#: etcd before 3.5.31 lists it as a voter and refuses to promote it, although it remains a learner to Raft.
FORGOTTEN_LEARNER = replace(MOVED_LEARNER, is_promotable=False)

ADD, ADD_LEARNER, ADD_SECOND = (add_change(1, one) for one in (VOTER, LEARNER, SECOND_LEARNER))
REMOVE, PROMOTE, MOVE = remove_change(2, 7), promote_change(3, 7), update_change(4, MOVED_VOTER)
MOVE_OWN = update_change(5, Member(OWN.id, MOVED))


def imported(etcd):
    """Return the membership as a later start loads it."""
    rows = ScratchRows(SimpleNamespace(bucket_get=lambda bucket, key: None, bucket_rows=lambda bucket: []))
    with open_etcd_data(etcd.path, etcd.wal_dir, lambda *_: None) as data:
        import_membership(rows, data)
    return Membership(rows)


@pytest.mark.parametrize(
    ("changes", "database", "others", "removed"),
    [
        pytest.param([], {"others": [VOTER]}, [], [], id="a member of the cluster before a restore"),
        pytest.param([ADD, REMOVE], {"others": [VOTER]}, [], [7], id="a member that forcing has removed"),
        pytest.param([ADD], {"others": [VOTER], "removed": [7]}, [VOTER], [], id="a live member listed as removed"),
        pytest.param([ADD], {}, [VOTER], [], id="an addition that the database lacks"),
        pytest.param([ADD, REMOVE, ADD], {"others": [VOTER]}, [], [7], id="a removed ID is not added again"),
        pytest.param([REMOVE, ADD], {}, [VOTER], [], id="a rejected removal"),
        pytest.param([add_change(1, Member(7, OWN.peer_urls))], {}, [], [], id="an addition with a taken URL"),
        pytest.param([ADD_LEARNER, PROMOTE], {"others": [LEARNER]}, [VOTER], [], id="a promotion"),
        pytest.param([ADD, MOVE], {"others": [VOTER]}, [MOVED_VOTER], [], id="an update"),
        pytest.param([ADD, MOVE_OWN, MOVE], {}, [VOTER], [], id="an update to a taken URL"),
        pytest.param([ADD_LEARNER, ADD_SECOND], {}, [LEARNER], [], id="too many learners"),
        pytest.param(
            [ADD_LEARNER, ADD_SECOND],
            {"others": [SECOND_LEARNER]},
            [LEARNER, SECOND_LEARNER],
            [],
            id="a raised limit on learners",
        ),
        pytest.param(
            [ADD_LEARNER, ADD_SECOND, add_change(6, RETRIED_VOTER)],
            {"others": [RETRIED_VOTER]},
            [LEARNER, RETRIED_VOTER],
            [],
            id="a rejected learner that is added as a voter",
        ),
        pytest.param(
            [ADD_LEARNER, ADD_SECOND, add_change(6, RETRIED_VOTER)],
            {"others": [SECOND_LEARNER]},
            [LEARNER, SECOND_LEARNER],
            [],
            id="a further learner that cannot be added again",
        ),
        pytest.param(
            [ADD_LEARNER, ADD_SECOND, promote_change(6, 8)],
            {"others": [RETRIED_VOTER]},
            [LEARNER, RETRIED_VOTER],
            [],
            id="a further learner that is promoted",
        ),
        pytest.param([ADD_LEARNER, MOVE], {"others": [MOVED_VOTER]}, [FORGOTTEN_LEARNER], [], id="learner, 3.5.30"),
        pytest.param([ADD_LEARNER, MOVE], {"others": [LEARNER]}, [FORGOTTEN_LEARNER], [], id="learner, 3.5.1"),
        pytest.param([ADD_LEARNER, MOVE], {"others": [MOVED_LEARNER]}, [MOVED_LEARNER], [], id="learner, 3.5.31"),
        pytest.param(
            [ADD_LEARNER, MOVE, PROMOTE], {"others": [MOVED_VOTER]}, [FORGOTTEN_LEARNER], [], id="promotion, 3.5.30"
        ),
        pytest.param(
            [ADD_LEARNER, MOVE, PROMOTE],
            {"others": [MOVED_VOTER], "voters": [7]},
            [MOVED_VOTER],
            [],
            id="promotion, 3.5.31",
        ),
    ],
)
def test_the_log_decides_who_is_a_member(tmp_path, changes, database, others, removed):
    etcd = EtcdDir(tmp_path, changes, **database)
    etcd.write(10, 10, 10)
    membership = imported(etcd)
    assert ([one for one in membership.members() if one.id != OWN.id], membership.removed) == (others, removed)


@pytest.mark.parametrize(("applied", "peer_urls"), [(10, MOVED), (3, OWN.peer_urls)])
def test_only_the_entries_that_etcd_has_applied_count(tmp_path, applied, peer_urls):
    etcd = EtcdDir(tmp_path, [MOVE_OWN])
    etcd.write(applied, 10, 10)
    assert imported(etcd).members() == [replace(OWN, peer_urls=peer_urls)]


@pytest.mark.parametrize(
    ("snap", "others", "removed"),
    [
        pytest.param({"removed": [7]}, [], [7], id="a removed member"),
        pytest.param({"others": [MOVED_VOTER], "voters": [7]}, [MOVED_VOTER], [], id="a voter"),
        pytest.param({"others": [LEARNER], "learners": [7]}, [LEARNER], [], id="a learner"),
        pytest.param({"others": [MOVED_VOTER], "learners": [7]}, [FORGOTTEN_LEARNER], [], id="an updated learner"),
        pytest.param({"others": [LEARNER], "voters": [7]}, [VOTER], [], id="a promotion that 3.6 has forgotten"),
        pytest.param({"others": [VOTER]}, [], [], id="a former member that 3.6 has revived"),
    ],
)
def test_the_log_continues_the_snap_file(tmp_path, snap, others, removed):
    etcd = EtcdDir(tmp_path, others=[VOTER], removed=[9])
    etcd.write(10, 10, 10, 8)
    etcd.write_snap(8, **snap)
    membership = imported(etcd)
    assert (membership.members(), membership.removed) == ([*others, OWN], removed)


@pytest.mark.parametrize(("listed", "version", "members"), [("3.4.0", "3.5.0", 1), ("3.7.0", "3.7.0", 2)])
def test_only_etcd_3_7_takes_the_members_and_the_version_from_its_database(tmp_path, listed, version, members):
    etcd = EtcdDir(tmp_path, others=[VOTER])
    etcd.write(10, 10, 10)
    etcd.write_database(10, version=listed.encode())
    membership = imported(etcd)
    assert (membership.cluster_version, len(membership)) == (version, members)
