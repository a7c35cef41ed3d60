"""A data directory that was copied file by file while its member accepted writes, as `kubeadm upgrade` does."""

import shutil

import pytest
import trio

from dualmode import datadir
from dualmode.api import etcdserverpb as pb
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import CorruptionError, IncompleteDataError
from dualmode.main import main
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.offline import data_dirs
from dualmode.member.startup.forcing import inspect_data
from dualmode.storage.wal.files import list_segments
from tests.member.harness import running_member, submit
from tests.member.startup.reports import empty_report

#: By the files that were copied after the second write, the revision that the copy holds.
REVISIONS = {"mark": 2, "store": 3, "mark and store": 3}


async def copy_between_two_writes(directory, late_files):
    live, copy = directory / "live", directory / "copy"
    datadir.claim(live, Mode.MEMBER)
    async with running_member(live, segment_bytes=1 << 16) as member:
        await submit(member, pb.PutRequest(key=b"first"))
        shutil.copytree(live, copy)
        await submit(member, pb.PutRequest(key=b"second"))
        store = member.store.backend.directory.relative_to(live)
    if "mark" in late_files:
        shutil.copy(live / "member/wal/synced", copy / "member/wal")
    if "store" in late_files:
        shutil.rmtree(copy / store)
        shutil.copytree(live / store, copy / store)
    return copy


@pytest.mark.parametrize("late_files", REVISIONS)
def test_the_copy_is_refused_with_its_cause_and_exported_on_request(tmp_path, capsys, late_files):
    copy, file = trio.run(copy_between_two_writes, tmp_path, late_files), tmp_path / "snapshot.db"
    refusal = pytest.raises(
        (CorruptionError, IncompleteDataError), match=r"copied while.*kubeadm.*--accept-lost-writes"
    )
    with refusal:
        data_dirs.export(copy, file, None, lambda *_: None)
    assert not file.exists()
    assert main(["snapshot", "export", "--accept-lost-writes", str(copy), str(file)], {}) == 0
    assert f"any writes after revision {REVISIONS[late_files]} are missing" in capsys.readouterr().err
    assert [key in file.read_bytes() for key in (b"first", b"second")] == [True, "store" in late_files]
    with refusal:
        open_member(copy / "member", copy / "member/wal", Bootstrap("", {}, ""))


async def test_accepting_lost_writes_does_not_accept_a_changed_write(tmp_path):
    copy = await copy_between_two_writes(tmp_path, "mark")
    [(_, _, segment)] = list_segments(copy / "member/wal")
    segment.write_bytes(segment.read_bytes().replace(b"first", b"wrong"))
    with pytest.raises(CorruptionError, match="at offset"):
        data_dirs.export(copy, tmp_path / "snapshot.db", None, lambda *_: None, True)


def miss_a_table(member_dir):
    """A flush has added the table after the directory was listed, and before the MANIFEST was copied."""
    max(member_dir.glob("store/*.sst")).unlink()


def miss_log_writes(member_dir):
    """The member has written past the part of the log that was just copied as zeros."""
    [(_, _, segment)] = list_segments(member_dir / "wal")
    segment.write_bytes(bytes(8) + segment.read_bytes()[8:])


BEYOND_RESCUE = [pytest.param(miss_a_table, marks=pytest.mark.rocksdb), miss_log_writes]


@pytest.mark.parametrize("miss", BEYOND_RESCUE)
async def test_a_copy_with_a_gap_is_refused_with_its_cause_and_without_advice_to_force_it(tmp_path, miss):
    member_dir = await copy_between_two_writes(tmp_path, "store") / "member"
    miss(member_dir)
    for forced_peer_urls in (None, ("http://localhost:2380",)):
        with pytest.raises(CorruptionError, match=r"copied while.*restore the newest backup$"):
            open_member(member_dir, member_dir / "wal", Bootstrap("", {}, ""), forced_peer_urls)
    settings = load("member", [f"--data-dir={member_dir.parent}"], {}).settings(Mode.MEMBER)
    with pytest.raises(CorruptionError, match=r"copied while.*restore the newest backup$"):
        inspect_data(settings, empty_report(0))  # A start with --force-new-cluster does this first.


@pytest.mark.parametrize("miss", BEYOND_RESCUE)
async def test_a_refused_export_names_the_damaged_original(tmp_path, miss):
    copy = await copy_between_two_writes(tmp_path, "store")
    miss(copy / "member")
    wal_dir = (copy / "member/wal").rename(tmp_path / "log")
    with pytest.raises(CorruptionError) as refusal:
        data_dirs.export(copy, tmp_path / "snapshot.db", wal_dir, lambda *_: None, True)
    assert f"in {copy / 'member/store' if miss is miss_a_table else wal_dir}" in str(refusal.value)
    assert ".export-" not in str(refusal.value)
