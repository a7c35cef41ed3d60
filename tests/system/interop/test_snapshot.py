"""Snapshots and data directories move between etcd and dualmode in both directions without loss.

The tests compare what clients see: hashes and ranges at many revisions, leases with their keys, and users. The files
also pass `etcdutl snapshot status`, and both tools print the same status.
"""

from __future__ import annotations

import io
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.writer import Writer
from tests.harness.grpc_client import connect
from tests.harness.processes import environment
from tests.harness.servers import (
    DEBIAN_ETCD,
    DUALMODE,
    ETCD,
    ETCDCTL,
    ETCDUTL,
    Server,
    start_dualmode,
    start_etcd,
    start_member,
)
from tests.system.interop.snapshots import NAME, restore_flags, run, save_snapshot, visible_state, write_history
from tests.tiers import full_except

pytestmark = pytest.mark.interop


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def restored_by_etcd(file: Path, directory: Path, stack: ExitStack) -> Server:
    directory.mkdir()
    run(ETCDUTL, "snapshot", "restore", file, *restore_flags(directory / f"{NAME}.etcd"))
    return stack.enter_context(start_etcd(directory, name=NAME))


def restored_by_dualmode(file: Path, directory: Path, stack: ExitStack, *flags: str) -> Server:
    directory.mkdir()
    run(*DUALMODE, "snapshot", "restore", file, *restore_flags(directory / f"{NAME}.etcd"), *flags)
    return stack.enter_context(start_dualmode(directory, name=NAME))


def without_version(output_format: str, status: str) -> str:
    """Drop the version, which etcdutl reports since 3.6."""
    if output_format == "table":
        return re.sub(r"(?m)(?<=[+|])[^+|\n]*[+|]$", "", status)
    return re.sub(r',"version":"[^"]*"|"Version" : .*\n', "", status)


def assert_status_is_the_same(file: Path) -> None:
    for output_format in ("simple", "json", "fields", "table"):
        arguments = ("snapshot", "status", file, "-w", output_format)
        assert without_version(output_format, run(*DUALMODE, *arguments)) == run(ETCDUTL, *arguments)


@pytest.mark.full
def test_a_snapshot_moves_from_dualmode_to_etcd_and_back_without_loss(tmp_path: Path, stack: ExitStack) -> None:
    member = stack.enter_context(start_dualmode(tmp_path, name=NAME))
    with connect(member) as client:
        write_history(client)
    before = visible_state(member)
    save_snapshot(member, tmp_path / "dualmode.db")
    assert_status_is_the_same(tmp_path / "dualmode.db")
    etcd = restored_by_etcd(tmp_path / "dualmode.db", tmp_path / "etcd", stack)
    assert visible_state(etcd) == before
    # etcd's bbolt can modify dualmode's file: deletions and compaction shrink its trees, and its check still passes.
    with connect(etcd) as client:
        client.DeleteRange(key=b"key/", range_end=b"key0")
        client.Put(key=b"more", value=b"v" * 100)
        client.Compact(revision=client.Range(key=b"x").header.revision, physical=True)
    after = visible_state(etcd)
    run(*DUALMODE, "snapshot", "save", tmp_path / "etcd.db", f"--endpoints={etcd.url}")
    assert_status_is_the_same(tmp_path / "etcd.db")
    restored_member = restored_by_dualmode(tmp_path / "etcd.db", tmp_path / "again", stack)
    assert visible_state(restored_member) == after


def test_a_snapshot_moves_from_etcd_to_dualmode_and_back_without_loss(tmp_path: Path, stack: ExitStack) -> None:
    etcd = stack.enter_context(start_etcd(tmp_path, name=NAME))
    with connect(etcd) as client:
        write_history(client)
    run(ETCDCTL, f"--endpoints={etcd.url}", "user", "add", "alice:secret")
    run(ETCDCTL, f"--endpoints={etcd.url}", "role", "add", "reader")
    before = visible_state(etcd)
    save_snapshot(etcd, tmp_path / "etcd.db")
    member = restored_by_dualmode(tmp_path / "etcd.db", tmp_path / "dualmode", stack)
    assert visible_state(member) == before
    assert run(ETCDCTL, f"--endpoints={member.url}", "user", "list") == "alice\n"
    run(*DUALMODE, "snapshot", "save", tmp_path / "dualmode.db", f"--endpoints={member.url}")
    assert_status_is_the_same(tmp_path / "dualmode.db")
    restored_etcd = restored_by_etcd(tmp_path / "dualmode.db", tmp_path / "back", stack)
    assert visible_state(restored_etcd) == before
    assert run(ETCDCTL, f"--endpoints={restored_etcd.url}", "user", "list") == "alice\n"
    assert run(ETCDCTL, f"--endpoints={restored_etcd.url}", "role", "list") == "reader\n"


def test_users_and_the_authentication_setting_are_preserved(tmp_path: Path, stack: ExitStack) -> None:
    etcd = stack.enter_context(start_etcd(tmp_path, name=NAME))
    etcdctl = [ETCDCTL, f"--endpoints={etcd.url}"]
    root = ["--user", "root:secret"]
    for command in ("user add root:secret", "role add root", "user grant-role root root", "put k v", "auth enable"):
        run(*etcdctl, *command.split())
    run(*etcdctl, *root, "snapshot", "save", tmp_path / "etcd.db")
    member = restored_by_dualmode(tmp_path / "etcd.db", tmp_path / "dualmode", stack)
    etcdctl = [ETCDCTL, f"--endpoints={member.url}"]
    assert run(*etcdctl, *root, "get", "k") == "k\nv\n"
    for refused in (
        [*etcdctl, "get", "k"],
        [*DUALMODE, "snapshot", "save", tmp_path / "x", f"--endpoints={member.url}"],
    ):
        result = subprocess.run(
            [str(part) for part in refused], capture_output=True, text=True, timeout=60, check=False
        )
        assert result.returncode != 0
        assert "user name is empty" in result.stderr
    run(*DUALMODE, "snapshot", "save", tmp_path / "dualmode.db", f"--endpoints={member.url}", "--user=root:secret")
    restored_etcd = restored_by_etcd(tmp_path / "dualmode.db", tmp_path / "back", stack)
    assert run(ETCDCTL, f"--endpoints={restored_etcd.url}", *root, "get", "k") == "k\nv\n"


def test_a_restore_with_bump_revision_keeps_the_data_and_carries_over_to_etcd(tmp_path: Path, stack: ExitStack) -> None:
    etcd = stack.enter_context(start_etcd(tmp_path, name=NAME))
    with connect(etcd) as client:
        write_history(client)
    before = visible_state(etcd)
    save_snapshot(etcd, tmp_path / "etcd.db")
    bumped = restored_by_dualmode(
        tmp_path / "etcd.db", tmp_path / "bumped", stack, "--bump-revision=1000000", "--mark-compacted"
    )
    after = visible_state(bumped)
    assert after["revision"] == before["revision"] + 1_000_000
    assert after["keys"] == before["keys"]
    assert after["leases"] == before["leases"]
    with connect(bumped) as client:
        assert client.Put(key=b"next", value=b"").header.revision == after["revision"] + 1
        with pytest.raises(grpc.RpcError, match="required revision has been compacted"):
            client.Range(key=b"large", revision=before["revision"])
    after = visible_state(bumped)
    save_snapshot(bumped, tmp_path / "bumped.db")
    assert visible_state(restored_by_etcd(tmp_path / "bumped.db", tmp_path / "back", stack)) == after


@pytest.mark.parametrize("page_size", full_except(pages.PAGE_SIZES[1:], 4096))
def test_etcd_reads_dualmode_files_of_any_page_size(tmp_path: Path, page_size: int) -> None:
    """bbolt creates files with the system's page size, so dualmode's writer produces the other sizes."""
    file = io.BytesIO()
    writer = Writer(file, page_size, with_freelist=page_size % 4096 == 0)
    with writer.bucket(b"key") as bucket:
        for number in range(3000):
            key = number.to_bytes(8, "big") + b"_" + bytes(8)
            bucket.put(key, b"v" * (number % 900))
    with writer.bucket(b"meta") as bucket:
        bucket.put(b"consistent_index", bytes(8))
    writer.finish()
    path = tmp_path / "file.db"
    path.write_bytes(file.getvalue())
    assert_status_is_the_same(path)
    with open_mapped(path) as mapped:
        assert mapped.bbolt.meta.page_size == page_size


@pytest.mark.parametrize("program", [ETCD, DEBIAN_ETCD], ids=["3.5", "3.4"])
@pytest.mark.parametrize("has_flushed", [True, False])
def test_the_data_dir_of_a_killed_etcd_is_imported_completely(
    tmp_path: Path, stack: ExitStack, has_flushed: bool, program: Path
) -> None:
    """Its database lags behind its log, entirely if it was never flushed; it also has log snapshots."""
    if not program.exists():
        pytest.skip(f"no {program}: Debian's etcd-server is not installed")
    flags = ["--snapshot-count=90"] + ([] if has_flushed else ["--backend-batch-interval=1h"])
    etcd = stack.enter_context(start_member((str(program),), NAME, tmp_path, flags=tuple(flags)))
    with connect(etcd) as client:
        write_history(client)
    before = visible_state(etcd)
    etcd.process.kill()
    target = tmp_path / "dualmode"
    target.mkdir()
    run(*DUALMODE, "snapshot", "import", etcd.data_directory, target / f"{NAME}.etcd")
    member = stack.enter_context(start_dualmode(target, name=NAME))
    assert visible_state(member) == before
    # etcd's data directory is unchanged.
    etcd.start()
    assert visible_state(etcd) == before
    with connect(member) as imported, connect(etcd) as original:
        assert imported.Range(key=b"x").header.member_id == original.Range(key=b"x").header.member_id
        assert imported.Range(key=b"x").header.cluster_id == original.Range(key=b"x").header.cluster_id


def test_the_data_dir_of_a_running_etcd_is_not_imported(tmp_path: Path, stack: ExitStack) -> None:
    etcd = stack.enter_context(start_etcd(tmp_path, name=NAME))
    result = subprocess.run(
        [*DUALMODE, "snapshot", "import", str(etcd.data_directory), str(tmp_path / "new")],
        capture_output=True,
        text=True,
        env=environment(),
        timeout=60,
        check=False,
    )
    assert result.returncode == 1
    assert "is in use by a running etcd: stop it first" in result.stderr
    assert not (tmp_path / "new").exists()


@pytest.mark.full
def test_etcdutl_and_dualmode_refuse_the_same_invalid_snapshot_commands(tmp_path: Path) -> None:
    """The error messages match wherever both tools report the same cause."""
    no_file = tmp_path / "nothing.db"
    text = tmp_path / "text.db"
    text.write_text("no database" * 1000)
    occupied = tmp_path / "occupied"
    occupied.mkdir()
    (occupied / "file").touch()
    free = tmp_path / "free"
    cases = {
        ("snapshot", "status", str(no_file)): f"stat {no_file}: no such file or directory",
        ("snapshot", "status", str(text)): "invalid database",
        ("snapshot", "restore", str(text), f"--data-dir={occupied}"): "not empty or could not be read",
        ("snapshot", "restore", str(text), f"--data-dir={free}", "--name=x"): 'couldn\'t find local name "x"',
        (
            "snapshot",
            "restore",
            str(text),
            f"--data-dir={free}",
            f"--wal-dir={occupied}",
        ): f'wal-dir "{occupied}" exists',
    }
    for arguments, message in cases.items():
        for program in ((str(ETCDUTL),), DUALMODE):
            result = subprocess.run(
                [*program, *arguments], capture_output=True, text=True, env=environment(), timeout=60, check=False
            )
            assert result.returncode != 0, program
            assert message in result.stderr, program
    assert not free.exists()
