"""Importing an etcd data directory: store, log and identity, and errors for damage to each."""

from __future__ import annotations

import fcntl
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dualmode import datadir
from dualmode.api import etcdserverpb, snappb
from dualmode.config.option import Mode
from dualmode.errors import StartError, StorageError
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.offline import data_dirs
from dualmode.member.offline.etcd_data import open_etcd_data
from dualmode.member.offline.importing import import_data_dir
from dualmode.member.snapshots.conf_state import decode_conf_state, encode_conf_state
from dualmode.member.state import missing_checks
from dualmode.raft import ConfState, Entry, EntryType, HardState
from dualmode.storage.wal import WriteAheadLog
from tests.member.harness import running_member
from tests.member.snapshots.etcd_dir import MEMBER, EtcdDir, put_entry


@pytest.fixture
def etcd(tmp_path: Path) -> EtcdDir:
    return EtcdDir(tmp_path / "etcd")


@pytest.fixture
def target(tmp_path: Path) -> Iterator[Path]:
    return tmp_path / "imported"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("applied", "snapshot", "waiting"), [(10, 0, 0), (10, 8, 0), (6, 0, 4), (6, 5, 4), (2, 0, 8), (6, 8, 4)]
)
async def test_an_imported_member_starts_with_its_identity_and_data(
    etcd: EtcdDir, target: Path, applied: int, snapshot: int, waiting: int
) -> None:
    """Entry 11 is in the log but uncommitted. As in etcd, a single member commits it once it leads again.

    In the last case the database has not reached the log snapshot, so that is not a valid place to start reading.
    `etcd.write` takes the applied, last, committed and snapshot indexes. Entries from 4 on are puts.
    """
    etcd.write(applied, 11, 10, snapshot)
    imported = import_data_dir(etcd.path, target)
    assert (imported.member_id, imported.cluster_id, imported.waiting_entries) == (MEMBER.id, 0xC0FFEE, waiting)
    assert imported.members == 1
    assert datadir.identify(datadir.read_listing(target)) is Mode.MEMBER
    async with running_member(target) as member:
        store = member.opened.store
        assert (member.opened.member_id, member.opened.cluster_id) == (MEMBER.id, 0xC0FFEE)
        assert sorted(kv[2:].split(b"\x10")[0] for kv in store.select(b"k", b"l")) == sorted(
            b"k%d" % index for index in range(4, 12)
        )
        assert store.revision == 9
        members = member.state.membership.members()
        assert [(member.id, member.name) for member in members] == [(MEMBER.id, "old")]
        assert members[0].client_urls == ("http://c:1",)
        assert member.state.membership.cluster_version == "3.5.0"


@pytest.mark.slow
async def test_a_data_dir_of_etcd_3_7_is_imported_with_its_cluster_and_storage_versions(
    etcd: EtcdDir, target: Path
) -> None:
    """The `meta` bucket also has a storage version, and the cluster keeps its own version."""
    etcd.write(10, 11, 10, 8)
    etcd.write_database(10, version=b"3.7.0")
    import_data_dir(etcd.path, target)
    async with running_member(target) as member:
        membership = member.state.membership
        assert (membership.cluster_version, membership.storage_version) == ("3.7.0", "3.7.0")
        assert member.opened.store.get(b"k10") is not None


@pytest.mark.slow
def test_the_disabled_checks_are_those_of_the_last_such_entry_that_etcd_has_skipped(etcd, target):
    etcd.write(12, 10, 10)
    wal, _ = WriteAheadLog.open(etcd.wal_dir, 0, 0)
    with closing(wal):
        entries = [Entry(EntryType.NORMAL, 2, 10 + checks, missing_checks.encode(checks, 1)) for checks in (1, 2, 3)]
        wal.append(entries, HardState(2, MEMBER.id, 13))
        wal.sync()
    import_data_dir(etcd.path, target)
    with closing(open_member(target / "member", target / "member" / "wal", Bootstrap("", {}, ""))) as opened:
        found = missing_checks.MissingChecks(opened.store)
        assert (found.checks, found.is_kept) == (2, False)


@pytest.mark.parametrize("is_volume", [False, True])
def test_custom_wal_directories_are_supported(etcd: EtcdDir, target: Path, tmp_path: Path, is_volume: bool) -> None:
    if is_volume:
        (tmp_path / "new-wal" / "lost+found").mkdir(parents=True)
    etcd.write(10, 10, 10)
    etcd.wal_dir.rename(tmp_path / "old-wal")
    import_data_dir(etcd.path, target, tmp_path / "old-wal", tmp_path / "new-wal")
    assert list((tmp_path / "new-wal").glob("*.wal"))
    assert not (target / "member" / "wal").exists()


def test_invalid_source_and_target_directories_are_reported(etcd: EtcdDir, target: Path, tmp_path: Path) -> None:
    with pytest.raises(StartError, match="is not an etcd data dir: there is no "):
        import_data_dir(tmp_path, target)
    etcd.write(10, 10, 10)
    with pytest.raises(StartError, match="not empty or could not be read"):
        import_data_dir(etcd.path, etcd.path)
    with (etcd.snap_dir / "db").open("r+b") as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        with pytest.raises(StorageError, match="in use by a running etcd: stop it first"):
            import_data_dir(etcd.path, target)
    assert not target.exists()


def test_a_damaged_database_is_refused(etcd: EtcdDir, target: Path) -> None:
    etcd.write(10, 10, 10)
    with (etcd.snap_dir / "db").open("r+b") as database:
        database.seek(2 * 4096)
        database.write(b"\xff")
    with pytest.raises(StorageError, match=r"integrity check failed: .*page 2"):
        import_data_dir(etcd.path, target)
    assert not target.exists()


def test_a_log_that_ends_before_the_database_is_refused(etcd: EtcdDir, target: Path) -> None:
    """`etcd.write` creates an etcd data directory from the applied, last and committed indexes."""
    etcd.write(10, 8, 8)
    with pytest.raises(StartError, match="it ends at entry 8, but the store has applied entry 10"):
        import_data_dir(etcd.path, target)
    assert not target.exists()


def test_a_missing_snap_file_does_not_fail_the_import_while_the_log_is_complete(etcd: EtcdDir, target: Path) -> None:
    """`etcd.write` takes the applied, last, committed and snapshot indexes. The import must not raise."""
    etcd.write(10, 10, 10, 8)
    path = etcd.write_snap(8)
    # Without the file, the log is read from its first entry, which still exists.
    path.unlink()
    import_data_dir(etcd.path, target)


@pytest.mark.slow
@pytest.mark.parametrize("content", [b"", b"\xff\xff", snappb.snapshot(crc=1, data=b"x").SerializeToString()])
@pytest.mark.parametrize("has_older_file", [False, True])
def test_a_damaged_snapshot_file_is_skipped_as_etcd_skips_it(etcd, target, content, has_older_file):
    etcd.write(10, 10, 10, 5 if has_older_file else 0)
    _add_damaged_snapshot(etcd, 8, content)
    with open_etcd_data(etcd.path, etcd.wal_dir, lambda *_: None) as data:
        assert (data.base.index, bool(data.v2_store)) == (5 * has_older_file, has_older_file)
    assert import_data_dir(etcd.path, target).members == 1


def test_a_damaged_snapshot_file_from_the_leader_is_refused_because_the_log_lacks_its_entries(etcd, target):
    etcd.write(20, 10, 10, 5)
    _add_damaged_snapshot(etcd, 20, b"")
    with pytest.raises(StorageError, match=r"0014\.snap is missing or damaged.*etcd cannot start"):
        import_data_dir(etcd.path, target)
    assert not target.exists()


def _add_damaged_snapshot(etcd, index, content):
    wal, _ = WriteAheadLog.open(etcd.wal_dir, 0, 0)
    with closing(wal):
        wal.save_snapshot(index, 2)
        wal.append([], HardState(2, MEMBER.id, max(index, 10)))
        wal.sync()
    etcd.write_snap(index).write_bytes(content)


@pytest.mark.slow
def test_an_invalid_log_entry_fails_the_import(etcd: EtcdDir, target: Path) -> None:
    """The database has applied entry 3, so the undecodable entry 4 would have to be replayed."""
    etcd.snap_dir.mkdir(parents=True)
    etcd.write_database(3)
    log = WriteAheadLog.create(etcd.wal_dir, etcdserverpb.Metadata(NodeID=1, ClusterID=1).SerializeToString())
    entries = [Entry(EntryType.NORMAL, 1, index, b"" if index < 4 else b"\xff\xff") for index in range(1, 5)]
    log.append(entries, HardState(1, 0, 4))
    log.sync()
    log.close()
    with pytest.raises(StorageError, match="entry 4 of the write-ahead log is not a valid etcd request"):
        import_data_dir(etcd.path, target)
    assert not target.exists()


@pytest.mark.parametrize(
    "conf_state",
    [ConfState(), ConfState(voters=(1, 1 << 63)), ConfState((1,), (2,), (3,), (4,), True)],
)
def test_conf_state_round_trips_through_json(conf_state: ConfState) -> None:
    assert decode_conf_state(encode_conf_state(conf_state)) == conf_state


@pytest.mark.usefixtures("deep_recursion")
def test_conf_state_json_matches_etcd() -> None:
    text = b'{"voters":[8634260996663806492],"auto_leave":false}'
    assert encode_conf_state(ConfState(voters=(8634260996663806492,))) == text
    assert decode_conf_state(b'{"voters":null}') == ConfState()
    for damaged in (b"", b"[]", b'{"voters":1}', b'{"voters":["x"]}', b"[" * 100_000):
        with pytest.raises(StorageError, match="invalid confState"):
            decode_conf_state(damaged)


def _imported_keys(etcd, target):
    import_data_dir(etcd.path, target)
    with closing(open_member(target / "member", target / "member" / "wal", Bootstrap("", {}, ""))) as opened:
        return len(list(opened.store.select(b"k", b"l"))), opened.raft_storage.first_index()


def _write_log_after_snapshot(etcd, index, last):
    """Replace the log with that of a member which has received a snapshot at `index`."""
    shutil.rmtree(etcd.wal_dir)
    metadata = etcdserverpb.Metadata(NodeID=MEMBER.id, ClusterID=1).SerializeToString()
    with closing(WriteAheadLog.create(etcd.wal_dir, metadata, segment_bytes=0)) as log:
        log.save_snapshot(index, 2)
        log.append([put_entry(one) for one in range(index + 1, last + 1)], HardState(2, 0, last))


def test_a_trimmed_log_is_imported_without_snap_files(etcd, target):
    etcd.write(10, 10, 10)
    etcd.write_database(10, version=b"3.7.0")
    _write_log_after_snapshot(etcd, 8, 10)
    assert _imported_keys(etcd, target) == (7, 11)


def test_the_first_start_reads_no_entry_that_etcd_had_applied(etcd, target):
    etcd.write(9, 12, 12)
    assert _imported_keys(etcd, target) == (6, 10)


def test_a_database_that_etcd_had_received_but_not_installed_is_imported(etcd, target):
    etcd.write(5, 5, 5)
    old = (etcd.snap_dir / "db").read_bytes()
    etcd.write_database(9)
    (etcd.snap_dir / "db").rename(etcd.snap_dir / f"{9:016x}.snap.db")
    (etcd.snap_dir / "db").write_bytes(old)
    etcd.write_snap(9)
    _write_log_after_snapshot(etcd, 9, 9)
    assert _imported_keys(etcd, target) == (6, 10)


@pytest.mark.slow
def test_an_export_of_etcds_directory_has_the_writes_that_are_only_in_its_log(etcd: EtcdDir, tmp_path: Path) -> None:
    etcd.write(6, 11, 10, 0)
    before = {file: file.read_bytes() for file in etcd.path.rglob("*") if file.is_file()}
    exported = data_dirs.export(etcd.path, tmp_path / "out.db", None, lambda *_: None)
    assert (exported.records, exported.replayed_entries) == (8, 5)
    assert sorted(file.name for file in tmp_path.iterdir()) == ["etcd", "out.db"]
    assert before == {file: file.read_bytes() for file in etcd.path.rglob("*") if file.is_file()}
    with pytest.raises(StartError, match="no other flag"):
        data_dirs.export(etcd.path, tmp_path / "other.db", None, lambda *_: None, is_replaced=True)
