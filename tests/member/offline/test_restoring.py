"""Restoring a snapshot: members start with its contents, and a failure leaves nothing behind."""

from __future__ import annotations

import hashlib
import io
from dataclasses import replace
from pathlib import Path

import pytest

from dualmode import datadir
from dualmode.api import etcdserverpb as pb
from dualmode.config.option import Mode
from dualmode.errors import StartError, StorageError
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.offline.restoring import RestorePlan, restore_snapshot
from dualmode.member.state.cluster.membership import Membership
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc.store import Store
from tests.member.harness import running_member, submit

PLAN = RestorePlan(
    Path("unset"), "default", {"default": ["http://localhost:2380"]}, "etcd-cluster", ["http://localhost:2380"]
)


@pytest.fixture
def snapshot(tmp_path: Path) -> Path:
    """A file with one key on a lease, as `snapshot save` writes it."""
    backend = Backend.open(tmp_path / "source")
    store = Store(backend)
    store.begin_batch()
    store.leases.save(7, 1000)
    store.put(b"k", b"v", 7)
    store.put(b"k", b"w", 7)
    store.bucket_put(b"members", b"beef", b'{"id":48879}')
    store.bucket_put(b"members_removed", b"dead", b"removed")
    store.bucket_put(b"cluster", b"clusterVersion", b"3.5.0")
    store.end_batch(9, 4)
    file = io.BytesIO()
    dump(backend.view(), b'{"voters":[48879],"auto_leave":false}', Writer(file))
    backend.close()
    path = tmp_path / "snapshot.db"
    path.write_bytes(file.getvalue() + hashlib.sha256(file.getvalue()).digest())
    return path


def make_plan(tmp_path: Path, **changes: object) -> RestorePlan:
    return replace(PLAN, data_dir=tmp_path / "new", **changes)


async def test_a_member_starts_from_a_restored_snapshot(snapshot: Path, tmp_path: Path) -> None:
    """The snapshot has two versions of "k" on lease 7, and the members of another cluster, which are dropped."""
    progress: list[tuple[str, int | None]] = []
    loaded = restore_snapshot(snapshot, make_plan(tmp_path), lambda stage, count: progress.append((stage, count)))
    assert (loaded.records, loaded.state.revision) == (2, 3)
    assert [stage for stage, _ in progress] == ["verifying the hash", "checking the file", "restoring records"]
    assert datadir.identify(datadir.read_listing(tmp_path / "new")) is Mode.MEMBER
    async with running_member(tmp_path / "new") as member:
        store = member.opened.store
        assert store.revision == 3
        assert [kv[-3:] for kv in store.select(b"k", revision=2)] == [b"v0\x07"]  # the encoded value "v" and lease 7
        assert store.leases.keys_of(7) == [b"k"]
        assert member.lessor.has(7)
        assert [other.name for other in member.state.membership.members()] == ["default"]
        assert store.bucket_rows(b"members_removed") == []
        assert store.bucket_get(b"cluster", b"clusterVersion") == b"3.5.0"
        await submit(member, pb.PutRequest(key=b"k", value=b"x"))
        assert store.revision == 4


@pytest.mark.slow
def test_each_member_of_the_new_cluster_is_restored_separately(snapshot: Path, tmp_path: Path) -> None:
    cluster = {"a": ["http://10.0.0.1:2380"], "b": ["http://10.0.0.2:2380", "http://10.0.0.3:2380"]}
    seen = []
    for name in cluster:
        plan = replace(
            make_plan(tmp_path, name=name, initial_cluster=cluster, advertise_peer_urls=cluster[name][::-1]),
            data_dir=tmp_path / name,
            wal_dir=tmp_path / f"{name}-wal",
        )
        restore_snapshot(snapshot, plan)
        assert list((tmp_path / f"{name}-wal").glob("*.wal"))
        opened = open_member(tmp_path / name / "member", tmp_path / f"{name}-wal", Bootstrap("", {}, ""))
        members = Membership(opened.store).members()
        seen.append((opened.cluster_id, members, opened.store.hash_by_revision()))
        assert next(member.name for member in members if member.id == opened.member_id) == name
        assert opened.store.applied_index == 2
        # The restored data is in no log entry, so a member that joins later must be sent a snapshot.
        assert opened.raft_storage.first_index() == 3
        opened.close()
    assert seen[0] == seen[1]


def test_invalid_restore_plans_are_rejected(snapshot: Path, tmp_path: Path) -> None:
    two_urls = {"default": ["http://a:1", "http://b:1"]}
    for changes, message in (
        ({"name": "x"}, 'couldn\'t find local name "x"'),
        (
            {"initial_cluster": two_urls, "advertise_peer_urls": ["http://a:1"]},
            "has default=http://b:1 but missing from --ini",
        ),
        (
            {"initial_cluster": two_urls, "advertise_peer_urls": ["http://a:1", "http://b:1", "http://c:1"]},
            "c:1 but missing",
        ),
        (
            {"initial_cluster": PLAN.initial_cluster | {"other": ["http://localhost:2380"]}},
            "duplicate url: http://localhost:2380 is given to both default and other",
        ),
        ({"data_dir": snapshot.parent}, "not empty or could not be read"),
        ({"data_dir": snapshot}, "not empty or could not be read"),
        ({"wal_dir": snapshot.parent}, "wal-dir .* exists"),
        ({"data_dir": tmp_path / "snapshot.db" / "below"}, "not empty or could not be read"),
    ):
        with pytest.raises(StartError, match=message):
            restore_snapshot(snapshot, replace(make_plan(tmp_path), **changes))
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("had_data_dir", [True, False])
def test_a_damaged_snapshot_leaves_no_files(snapshot: Path, tmp_path: Path, had_data_dir: bool) -> None:
    """The damage is a missing SHA-256 trailer, a wrong hash, a broken bbolt page, and then a wrong record."""
    if had_data_dir:
        (tmp_path / "new").mkdir()
    data = bytearray(snapshot.read_bytes())
    snapshot.write_bytes(data[:-32])
    with pytest.raises(StorageError, match="snapshot missing hash but --skip-hash-check=false"):
        restore_snapshot(snapshot, make_plan(tmp_path))
    data[-40] ^= 1
    snapshot.write_bytes(data)
    with pytest.raises(StorageError, match=r"expected sha256 \[.*\], got \["):
        restore_snapshot(snapshot, make_plan(tmp_path))
    data[2 * 4096 + 10] ^= 1
    snapshot.write_bytes(data)
    with pytest.raises(StorageError, match=r"snapshot file integrity check failed: .*snapshot\.db: page 2: "):
        restore_snapshot(snapshot, make_plan(tmp_path, skip_hash_check=True))
    # This damage shows only when records are read: a record whose content names a different revision.
    data[2 * 4096 + 10] ^= 1
    offset = data.index(b"\x0a\x01k\x10\x02\x18\x02")
    data[offset + 6] = 9
    snapshot.write_bytes(data)
    with pytest.raises(StorageError, match="at revision 2 has mod_revision 9"):
        restore_snapshot(snapshot, make_plan(tmp_path, skip_hash_check=True))
    assert (tmp_path / "new").exists() is had_data_dir
    assert not had_data_dir or list((tmp_path / "new").iterdir()) == []


@pytest.mark.slow
def test_every_flipped_byte_of_a_saved_file_is_detected(snapshot: Path, tmp_path: Path) -> None:
    data = snapshot.read_bytes()
    for offset in range(0, len(data), 11):
        damaged = bytearray(data)
        damaged[offset] ^= 0x10
        snapshot.write_bytes(damaged)
        with pytest.raises(StorageError):
            restore_snapshot(snapshot, make_plan(tmp_path))
    assert not (tmp_path / "new").exists()


def test_a_failed_restore_removes_a_separate_wal_directory(snapshot: Path, tmp_path: Path) -> None:
    """A leftover directory would make the next attempt fail with "wal-dir exists"."""
    wal_dir = tmp_path / "wal"

    def fail_to_claim(data_dir: Path, mode: Mode) -> None:
        assert list(wal_dir.glob("*.wal"))
        raise StartError("no space left on device")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(datadir, "claim", fail_to_claim)
        with pytest.raises(StartError, match="no space left"):
            restore_snapshot(snapshot, make_plan(tmp_path, wal_dir=wal_dir))
    assert not wal_dir.exists()
    assert restore_snapshot(snapshot, make_plan(tmp_path, wal_dir=wal_dir)).records == 2


def test_a_snapshot_is_restored_onto_new_volumes_even_after_a_failure(snapshot: Path, tmp_path: Path) -> None:
    plan = make_plan(tmp_path, wal_dir=tmp_path / "wal")
    for volume in (plan.data_dir, plan.wal_dir):
        (volume / "lost+found").mkdir(parents=True)

    def fail_to_claim(data_dir: Path, mode: Mode) -> None:
        raise StartError("no space left on device")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(datadir, "claim", fail_to_claim)
        with pytest.raises(StartError, match="no space left"):
            restore_snapshot(snapshot, plan)
    assert [path.name for volume in (plan.data_dir, plan.wal_dir) for path in volume.iterdir()] == ["lost+found"] * 2
    assert restore_snapshot(snapshot, plan).records == 2
