"""The conflicts that two members detect from their data directory IDs."""

from __future__ import annotations

import pytest

from dualmode.peer.data_dir_identity import Conflict, DataDir, KnownDataDirs
from dualmode.peer.epoch import Epoch
from dualmode.raft.log_end import LogEnd


class Member:
    """One member's view of the data directories."""

    def __init__(self, number: int, data_dir: DataDir, run: str = "r") -> None:
        self.number = number
        self.data_dirs = KnownDataDirs(data_dir, run)

    def header_for(self, other: Member) -> bytes | None:
        """Return the data directory header that this member sends to `other`."""
        return next((value for _, value in self.data_dirs.response_fields(other.number)), None)


def exchange_headers(one: Member, other: Member) -> tuple[Conflict | None, Conflict | None]:
    """Exchange headers and return the conflict that each member detects. Without one, they learn each other's IDs."""
    headers = one.header_for(other), other.header_for(one)
    conflicts = one.data_dirs.conflict(other.number, headers[1]), other.data_dirs.conflict(one.number, headers[0])
    if conflicts == (None, None):
        one.data_dirs.learn(other.number, headers[1])
        other.data_dirs.learn(one.number, headers[0])
    return conflicts


ETCD = DataDir("")


def test_a_member_of_the_old_cluster_conflicts_with_the_restored_cluster() -> None:
    """Members remember each other's data directory IDs, so both sides notice when one has been replaced.

    `DataDir` takes the directory's ID and the revision of its backup (0 for a new cluster). `exchange_headers` returns
    the conflict that each side detects. If there is none, they learn each other's IDs.
    """
    first, second = Member(1, DataDir("a", 0)), Member(2, DataDir("b", 0))
    assert exchange_headers(first, second) == (None, None)
    assert exchange_headers(second, first) == (None, None)
    restored, other = Member(1, DataDir("c", 41)), Member(3, DataDir("d", 41))
    assert exchange_headers(restored, second) == (Conflict.SELF_REPLACED, Conflict.PEER_REPLACED)
    assert exchange_headers(restored, other) == (None, None)
    assert exchange_headers(restored, second) == (Conflict.SELF_REPLACED, Conflict.PEER_REPLACED)
    restored_again = Member(1, DataDir("e", 41))
    assert exchange_headers(restored_again, other) == (Conflict.SELF_REPLACED, Conflict.PEER_REPLACED)


def test_members_restored_from_different_backups_conflict() -> None:
    """`DataDir` takes the directory's ID and the revision of its backup (0 for a new cluster, None if unknown).

    `exchange_headers` returns the conflict that each of the two members detects.
    """
    one = Member(1, DataDir("a", 41))
    assert exchange_headers(one, Member(2, DataDir("b", 44))) == (Conflict.BACKUP, Conflict.BACKUP)
    assert exchange_headers(one, Member(2, DataDir("c", 0))) == (Conflict.BACKUP, Conflict.BACKUP)
    assert exchange_headers(one, Member(2, DataDir("d", 41))) == (None, None)
    assert exchange_headers(one, Member(4, DataDir("e", None))) == (None, None)  # it has joined


def test_swapped_data_dirs_are_not_mistaken_for_restored_ones() -> None:
    """A known directory ID under another member's ID is reported as MIXED_UP, whose remedy deletes no data.

    `DataDir` takes an ID and a backup revision. `exchange_headers` returns each side's conflict and records the IDs.
    """
    first, second, third = members = [
        Member(number, DataDir(name, 0)) for number, name in ((1, "a"), (2, "b"), (3, "c"))
    ]
    for one in members:
        for other in members:
            if one is not other:
                assert exchange_headers(one, other) == (None, None)
    # The second member runs at the first one's address, where both the third member and it expect the first.
    assert third.data_dirs.conflict(1, second.header_for(third)) is Conflict.MIXED_UP
    assert second.data_dirs.conflict(3, third.header_for(first)) is Conflict.MIXED_UP
    assert second.data_dirs.conflict(1, second.header_for(first)) is Conflict.MIXED_UP
    assert exchange_headers(second, third) == (None, None)
    # A member that was really restored is still detected.
    assert exchange_headers(Member(1, DataDir("d", 7)), third) == (Conflict.SELF_REPLACED, Conflict.PEER_REPLACED)


def test_etcd_members_send_no_header_and_cause_no_conflict() -> None:
    """Only dualmode sends its data directory's ID. A missing header is a conflict only if the peer once sent one."""
    dualmode_member, etcd_member = Member(1, DataDir("a", 0)), Member(2, ETCD)
    assert etcd_member.header_for(dualmode_member) is None
    assert exchange_headers(dualmode_member, etcd_member) == (None, None)
    assert exchange_headers(dualmode_member, etcd_member) == (None, None)
    assert exchange_headers(dualmode_member, Member(3, DataDir("b", 0))) == (None, None)
    assert dualmode_member.data_dirs.conflict(3, None) is Conflict.PEER_REPLACED  # restored by etcdutl, and run by etcd


def test_two_processes_with_copies_of_one_data_dir_are_detected() -> None:
    """The processes "first" and "second" have the same data directory ID, "b".

    `reading_run` is the process that currently serves the peer's address, so another one must be a copy.
    """
    one, other = Member(1, DataDir("a", 0)), Member(2, DataDir("b", 0), "first")
    exchange_headers(one, other)
    copy = Member(2, DataDir("b", 0), "second")
    assert one.data_dirs.conflict(2, copy.header_for(one), reading_run="first") is Conflict.COPY
    assert one.data_dirs.conflict(2, copy.header_for(one)) is None, "a restarted process is not a copy"


def test_a_peers_data_dir_id_is_saved_once_and_forgotten_with_the_peer() -> None:
    """A header starts with the peer's data directory ID and its process ID, which `learn` returns."""
    saved: list[dict[int, str]] = []
    known = KnownDataDirs(DataDir("a"), "r", {7: "z"}, lambda: saved.append(dict(known.known)))
    assert known.learn(2, b"b run - -") == "run"
    assert known.learn(2, b"b again - -") == "again"
    known.forget(7)
    known.forget(7)
    assert saved == [{7: "z", 2: "b"}, {2: "b"}]


@pytest.mark.parametrize("header", [b"", b"a b", b"\xff"])
def test_a_malformed_header_is_ignored(header: bytes) -> None:
    """A valid header has four space-separated fields.

    `learn` returns the process ID from it, or "" if it is invalid.
    """
    known = KnownDataDirs(DataDir("a"), "r")
    assert known.conflict(2, header) is None
    assert known.learn(2, header) == ""
    assert known.known == {}


def test_extra_header_fields_from_a_later_release_are_ignored() -> None:
    """The header's known fields say that peer 2 has directory "b" and knows this member's as "a"."""
    assert KnownDataDirs(DataDir("a"), "r", {2: "b"}).conflict(2, b"b run - a - 9.0.0 more") is None


@pytest.mark.parametrize(
    ("own", "theirs", "conflict"),
    [
        ("e1", b" e1", None),
        ("e1", b"", Conflict.EPOCH),
        ("e1", b" e2", Conflict.EPOCH),
        ("e1", b" -", Conflict.EPOCH),
        ("", b" e1", Conflict.EPOCH),
    ],
)
def test_a_peer_that_names_another_epoch_is_refused(own, theirs, conflict) -> None:
    data_dirs = KnownDataDirs(DataDir("a"), "r", epoch=Epoch(own, LogEnd(1, 1)) if own else None)
    assert data_dirs.conflict(2, b"b run - a" + theirs) is conflict
