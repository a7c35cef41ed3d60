"""Output for responses that the test servers do not produce, and the columns added after etcdctl 3.5."""

from __future__ import annotations

import json

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.commands import leases, members
from dualmode.ctl.commands.snapshots import format_summary
from dualmode.ctl.output import accounts
from dualmode.ctl.output.endpoints import hashes, statuses
from dualmode.ctl.output.go_strings import format_size
from dualmode.storage.bbolt.summary import Summary


def test_the_snapshot_status_table_does_not_pad_the_hash_and_widens_columns_to_fit() -> None:
    """`Summary` takes the hash, revision, key count and size. The new columns are those added after etcdctl 3.5."""
    lines = (
        format_summary(Summary(0x1F, 12_345_678_901, 1, 0), with_new_columns=False)
        .render("table")
        .decode()
        .splitlines()
    )
    assert lines[1] == "| HASH |  REVISION   | TOTAL KEYS | TOTAL SIZE |"
    assert lines[3] == "|   1f | 12345678901 |          1 |        0 B |"


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        (0, "0 B"), (9, "9 B"), (10, "10 B"), (999, "999 B"), (1000, "1.0 kB"), (1049, "1.0 kB"), (1050, "1.1 kB"),
        (9949, "9.9 kB"), (9950, "10 kB"), (20480, "20 kB"), (999_999, "1000 kB"), (1_500_000, "1.5 MB"),
        (8 << 30, "8.6 GB"),
    ],
)  # fmt: skip
def test_human_readable_sizes(size: int, expected: str) -> None:
    assert format_size(size) == expected


@pytest.mark.parametrize(
    ("key", "range_end", "expected"),
    [
        (b"a", b"", b"a"),
        (b"a", b"b", b"[a, b) (prefix a)"),
        (b"a", b"c", b"[a, c)"),
        (b"a", b"\0", b"[a, <open ended>"),
        (b"\0", b"\0", b"[\0, <open ended>"),
        (b"", b"\0", b"[, <open ended> (prefix )"),  # the root role's permission
    ],
)
def test_permission_ranges_are_formatted(key: bytes, range_end: bytes, expected: bytes) -> None:
    assert accounts.interval(key, range_end) == expected


HEADER = {"cluster_id": 0x1F, "member_id": 0xAB, "revision": 9, "raft_term": 2}
STATUS = pb.StatusResponse(
    header=HEADER,
    version="3.6.1",
    storageVersion="3.6.0",
    dbSize=40_000,
    dbSizeInUse=10_000,
    dbSizeQuota=2_000_000_000,
    leader=0xAB,
    raftTerm=2,
    raftIndex=7,
    raftAppliedIndex=6,
    errors=["one", "two"],
    downgradeInfo={"enabled": True, "targetVersion": "3.5.0"},
)


def test_status_has_the_columns_of_the_selected_release() -> None:
    """`with_new_columns` selects etcdctl 3.6's columns instead of 3.5's."""
    responses = [("http://a:1", STATUS)]
    assert statuses(responses, with_new_columns=False).render("simple").decode() == (
        "http://a:1, ab, 3.6.1, 40 kB, true, false, 2, 7, 6, one, two\n"
    )
    newer = statuses(responses, with_new_columns=True)
    assert newer.render("simple").decode() == (
        "http://a:1, ab, 3.6.1, 3.6.0, 40 kB, 10 kB, 75%, 2.0 GB, true, false, 2, 7, 6, one, two, 3.5.0, true\n"
    )
    headings = [cell.strip() for cell in newer.render("table").decode().splitlines()[1].strip("|").split("|")]
    assert headings[3:8] == ["STORAGE VERSION", "DB SIZE", "IN USE", "PERCENTAGE NOT IN USE", "QUOTA"]
    names = [line.split(" : ")[0].strip('"') for line in newer.render("fields").decode().splitlines()]
    assert names == [
        *("ClusterID", "MemberID", "Revision", "RaftTerm", "Version", "StorageVersion", "DBSize", "DBSizeInUse"),
        *("DBSizeQuota", "Leader", "IsLearner", "RaftIndex", "RaftTerm", "RaftAppliedIndex", "Errors", "Endpoint"),
        *("DowngradeTargetVersion", "DowngradeEnabled", ""),
    ]


def test_the_new_hash_columns_include_the_revision() -> None:
    """`endpoint hashkv` prints the endpoint and hash in etcdctl 3.5, and also the hash's revision in 3.6."""
    responses = [("a:1", pb.HashKVResponse(header=HEADER, hash=5, hash_revision=9))]
    assert hashes(responses, with_new_columns=False).render("simple") == b"a:1, 5\n"
    assert hashes(responses, with_new_columns=True).render("simple") == b"a:1, 5, 9\n"


def test_hex_output_prints_cluster_member_and_lease_ids_in_hexadecimal() -> None:
    """A lease ID has 16 digits; JSON uses hexadecimal IDs in member responses."""
    grant = leases.format_granted(pb.LeaseGrantResponse(header=HEADER, ID=0x1234, TTL=5)).render("fields", in_hex=True)
    assert grant.startswith(b'"ClusterID" : 1f\n"MemberID" : ab\n"Revision" : 9\n')
    assert b'"ID" : 0000000000001234\n' in grant
    response = pb.MemberAddResponse(header=HEADER, member={"ID": 0xCD}, members=[{"ID": 0xCD}, {"ID": 0xAB}])
    added = json.loads(members.format_added(response, "new").render("json", in_hex=True))
    assert (added["header"]["cluster_id"], added["member"]["ID"]) == ("1f", "cd")
    assert [member["ID"] for member in added["members"]] == ["cd", "ab"]
