"""Copying, exporting and defragmenting the data directory of a stopped or killed member."""

from __future__ import annotations

import os
import secrets
import shutil
from pathlib import Path

import pytest

from dualmode import datadir
from dualmode.api import etcdserverpb as pb
from dualmode.config.option import Mode
from dualmode.errors import CorruptionError, InUseError, StartError, StorageError
from dualmode.member.offline import data_dirs as offline
from dualmode.member.offline.exporting import Exported
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.storage.wal.files import list_segments
from tests.member.harness import running_member, submit

SMALL_SEGMENTS = 1 << 16


async def put_many(member: object, first: int, last: int) -> None:
    for number in range(first, last):
        await submit(member, pb.PutRequest(key=b"%d" % number, value=b"v" * 100))


@pytest.mark.slow
async def test_a_copied_data_dir_is_a_separate_cluster_with_all_the_data(tmp_path: Path) -> None:
    """The source member was killed, had peers, and replays its log from a log snapshot."""
    live_dir, killed_dir, copy = tmp_path / "running", tmp_path / "killed", tmp_path / "copy"
    datadir.claim(live_dir, Mode.MEMBER)
    options = {"segment_bytes": SMALL_SEGMENTS, "snapshot_count": 30}
    async with running_member(live_dir, **options) as member:
        await put_many(member, 0, 40)
        added = AwaitableReply()
        member.replica.pending.propose_change(
            add_change(1, Member(77, ("http://127.0.0.1:1",), is_learner=True)), added
        )
        await added.result()
        await put_many(member, 40, 60)
        await member.compactors.log.wait_until_taken()
        shutil.copytree(live_dir, killed_dir)
        identity, revision = (member.opened.member_id, member.opened.cluster_id), member.store.revision
        with pytest.raises(InUseError, match="running member: stop the member first"):
            offline.copy_data_dir(live_dir, copy, None, None, lambda *_: None)
    before = {path: path.read_bytes() for path in killed_dir.rglob("*") if path.is_file()}
    (tmp_path / "copied-log" / "lost+found").mkdir(parents=True)  # The log goes to a new volume.
    copied = offline.copy_data_dir(killed_dir, copy, None, tmp_path / "copied-log", lambda *_: None)
    assert {path: path.read_bytes() for path in killed_dir.rglob("*") if path.is_file()} == before
    assert copied.revision <= revision
    assert copied.waiting_entries > 0
    (tmp_path / "copied-log").rename(copy / "member" / "wal")
    for _ in range(2):
        async with running_member(copy, **options) as member:
            assert member.store.revision == revision
            assert member.replica.conf_state.voters == (identity[0],)
            assert [other.id for other in member.state.membership.members()] == [identity[0]]
            assert member.opened.member_id == identity[0]
            assert member.opened.cluster_id != identity[1]
            await put_many(member, 0, 1)
            revision += 1


@pytest.mark.slow
async def test_defragmentation_reclaims_deleted_data(tmp_path: Path) -> None:
    datadir.claim(tmp_path, Mode.MEMBER)
    async with running_member(tmp_path) as member:
        for number in range(10):
            await submit(member, pb.PutRequest(key=b"%d" % number, value=secrets.token_bytes(100_000)))
        newest = member.store.revision
        await submit(member, pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        await submit(member, pb.CompactionRequest(revision=newest + 1, physical=True))
        with pytest.raises(InUseError):
            offline.defragment(tmp_path)
    sizes = offline.defragment(tmp_path)
    assert sizes.after_bytes < sizes.before_bytes
    async with running_member(tmp_path) as member:
        assert member.store.revision == newest + 1


def test_an_invalid_data_dir_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="there is no member in"):
        offline.defragment(tmp_path / "none")
    (tmp_path / "etcd" / "member" / "snap").mkdir(parents=True)
    (tmp_path / "etcd" / "member" / "snap" / "db").touch()
    with pytest.raises(StartError, match="was written by etcd"):
        offline.copy_data_dir(tmp_path / "etcd", tmp_path / "new", None, None, lambda *_: None)
    datadir.claim(tmp_path / "empty", Mode.MEMBER)
    with pytest.raises(StorageError, match="there is no write-ahead log"):
        offline.copy_data_dir(tmp_path / "empty", tmp_path / "new", None, None, lambda *_: None)
    with pytest.raises(StorageError, match="has never run"):
        offline.defragment(tmp_path / "empty")
    assert not (tmp_path / "new").exists()


async def test_an_export_is_refused_while_the_member_runs_and_inside_its_directory(tmp_path: Path) -> None:
    """An export writes a snapshot file from a stopped member. Its third argument is a custom WAL directory."""
    data_dir, file = tmp_path / "data", tmp_path / "snapshot.db"
    datadir.claim(data_dir, Mode.MEMBER)
    async with running_member(data_dir) as member:
        await put_many(member, 0, 3)
        with pytest.raises(InUseError):
            offline.export(data_dir, file, None, lambda *_: None)
    with pytest.raises(StartError, match="specify a file outside of"):
        offline.export(data_dir, data_dir / "member" / "dualmode.json", None, lambda *_: None)
    with pytest.raises(StorageError, match="no write-ahead log"):
        offline.export(data_dir, file, tmp_path / "elsewhere", lambda *_: None)
    assert os.listdir(tmp_path) == ["data"]
    assert offline.export(data_dir, file, None, lambda *_: None) == Exported(4, 3, 0, 0)  # revision 4, 3 records


async def test_an_export_detects_a_truncated_log(tmp_path: Path) -> None:
    live_dir, killed_dir = tmp_path / "running", tmp_path / "killed"
    datadir.claim(live_dir, Mode.MEMBER)
    async with running_member(live_dir, segment_bytes=SMALL_SEGMENTS) as member:
        for _ in range(4):
            await submit(member, pb.PutRequest(key=b"k", value=bytes(SMALL_SEGMENTS)))
        await put_many(member, 0, 3)
        shutil.copytree(live_dir, killed_dir)
    list_segments(killed_dir / "member" / "wal")[-1][2].unlink()
    with pytest.raises(CorruptionError):
        offline.export(killed_dir, tmp_path / "snapshot.db", None, lambda *_: None)
    assert sorted(os.listdir(tmp_path)) == ["killed", "running"]
