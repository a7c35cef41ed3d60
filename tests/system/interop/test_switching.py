"""Switching between etcd and dualmode: equal snapshots, equal restores, and data dirs that etcd cannot misread."""

from __future__ import annotations

import json
import subprocess
import tarfile
from contextlib import ExitStack, closing
from pathlib import Path

import httpx
import pytest

from dualmode.main import main
from dualmode.member.offline.restoring import RestorePlan, restore_snapshot
from dualmode.storage import authors
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.summary import hash_history
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.harness.grpc_client import connect
from tests.harness.processes import environment, free_port
from tests.harness.servers import (
    DEBIAN_ETCD,
    DEBIAN_ETCDCTL,
    ETCD,
    ETCDCTL,
    ETCDUTL,
    Server,
    start_dualmode,
    start_etcd,
)
from tests.system.interop.snapshots import (
    NAME,
    PEER_URL,
    restore_flags,
    run,
    save_snapshot,
    visible_state,
    write_history,
)

pytestmark = [pytest.mark.interop, pytest.mark.slow]

FORMATS = Path(__file__).parents[1] / "formats"

Buckets = dict[bytes, dict[bytes, object]]


def buckets(path: Path) -> Buckets:
    """Return a database's contents, with only the structure of what identifies a member or a position in its log."""
    with open_mapped(path) as mapped:
        found = {name: dict(mapped.bbolt.items(name)) for name in mapped.bbolt.buckets()}
    # etcd 3.5 may keep the client URLs only in its v2 store.
    members = [json.loads(member).keys() - {"clientURLs"} for member in found[b"members"].values()]
    found[b"members"] = {b"%d" % number: fields for number, fields in enumerate(members)}
    meta = found[b"meta"]
    meta[b"confState"] = sorted(json.loads(meta[b"confState"]))
    meta[b"consistent_index"], meta[b"term"] = len(meta[b"consistent_index"]), len(meta[b"term"])
    return found


def populate(server: Server) -> None:
    with connect(server) as client:
        write_history(client)
        # `write_history` compacts at a deletion, whose record etcd keeps only since 3.5.16.
        client.Compact(revision=client.Put(key=b"k").header.revision, physical=True)
        client.DeleteRange(key=b"key/100", range_end=b"key/110")
    for command in (
        "role add reader",
        "role grant-permission reader read a b",
        "user add root --no-password",
        "user add deleted --no-password",
        "user delete deleted",
        "user grant-role root root",
        "user grant-role root reader",
    ):
        run(ETCDCTL, f"--endpoints={server.url}", *command.split())
    alarm = {"action": "ACTIVATE", "memberID": 7, "alarm": "NOSPACE"}
    httpx.post(f"{server.url}/v3/maintenance/alarm", json=alarm, trust_env=False, timeout=60).raise_for_status()


def put_one(server: Server) -> None:
    with connect(server) as client:
        client.Put(key=b"k", value=b"v")


@pytest.fixture(scope="module")
def snapshots(tmp_path_factory: pytest.TempPathFactory) -> dict[tuple[str, str], Path]:
    """The snapshots of both servers after the same requests, by program and state."""
    directory, files = tmp_path_factory.mktemp("snapshots"), {}
    for program, start in (("etcd", start_etcd), ("dualmode", start_dualmode)):
        with start(tmp_path_factory.mktemp(program), name=NAME) as server:
            for state, change in (("empty", lambda server: None), ("no users", put_one), ("populated", populate)):
                change(server)
                files[program, state] = directory / f"{program}-{state}.db"
                save_snapshot(server, files[program, state])
    return files


@pytest.mark.parametrize("state", ["empty", "no users", "populated"])
def test_snapshots_of_etcd_and_dualmode_are_equal_bucket_by_bucket(
    snapshots: dict[tuple[str, str], Path], state: str
) -> None:
    expected, actual = buckets(snapshots["etcd", state]), buckets(snapshots["dualmode", state])
    del actual[b"meta"][authors.META_ITEM]  # etcd keeps this item, and never reads it.
    assert list(actual) == list(expected)
    for name in expected:
        assert actual[name] == expected[name], name


@pytest.mark.parametrize("tool", [ETCDUTL, DEBIAN_ETCDCTL], ids=["3.5", "3.4"])
def test_a_restore_preserves_the_same_data_as_etcds(
    snapshots: dict[tuple[str, str], Path], tmp_path: Path, tool: Path
) -> None:
    """etcd's tool and dualmode restore one snapshot. dualmode's store must hold the rows of etcd's bbolt buckets.

    dualmode's row keys have a one-byte prefix, which `[1:]` removes.
    """
    if not tool.exists():
        pytest.skip(f"no {tool}: Debian's etcd-client is not installed")
    file = snapshots["etcd", "populated"]
    run(tool, "snapshot", "restore", file, *restore_flags(tmp_path / "etcd"))
    restore_snapshot(file, RestorePlan(tmp_path / "dualmode", NAME, {NAME: [PEER_URL]}, "etcd-cluster", [PEER_URL]))
    with (
        open_mapped(tmp_path / "etcd" / "member" / "snap" / "db") as mapped,
        closing(Backend.open(tmp_path / "dualmode" / "member" / "store")) as backend,
    ):
        store, expected = Store(backend), mapped.bbolt.items
        for name in set(mapped.bbolt.buckets()) - {b"key", b"meta", b"members"}:
            assert store.bucket_rows(name) == list(expected(name)), name
        assert [(row[1:], value) for row, value in backend.scan(*rows.RECORDS)] == list(expected(b"key"))
        assert rows.revision_row(store.compacted, 0)[1:] == dict(expected(b"meta"))[b"scheduledCompactRev"]


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, object]]:
    """The data dir of a killed member, whose writes are only in its write-ahead log, and what clients saw of it."""
    with start_dualmode(tmp_path_factory.mktemp("killed"), name=NAME) as server:
        with connect(server) as client:
            write_history(client)
        expected = visible_state(server)
        server.kill()
    return server.data_directory, expected


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.full
def test_etcd_serves_an_export_of_a_killed_member(
    killed: tuple[Path, dict[str, object]], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """`snapshot export` builds an etcd snapshot from a data directory, including writes that are only in its WAL.

    It leaves the directory unchanged and creates one private file.
    """
    data_dir, expected = killed
    before, file = contents(data_dir), tmp_path / "export" / "snapshot.db"
    file.parent.mkdir()
    assert main(["snapshot", "export", str(data_dir), str(file)], {}) == 0
    assert "after applying 0 entries" not in capsys.readouterr().err
    assert contents(data_dir) == before
    assert list(file.parent.iterdir()) == [file]
    assert file.stat().st_mode & 0o777 == 0o600
    run(ETCDUTL, "snapshot", "restore", file, *restore_flags(tmp_path / f"{NAME}.etcd"))
    with ExitStack() as stack:
        assert visible_state(stack.enter_context(start_etcd(tmp_path, name=NAME))) == expected


@pytest.mark.parametrize("origin", ["started", "restored"])
def test_etcd_and_etcdutl_fail_on_a_dualmode_data_dir(
    killed: tuple[Path, dict[str, object]], snapshots: dict[tuple[str, str], Path], tmp_path: Path, origin: str
) -> None:
    """They must exit with an error and change nothing, instead of treating the directory as empty."""
    data_dir = killed[0]
    if origin == "restored":
        data_dir = tmp_path / "parent" / "restored"
        assert main(["snapshot", "restore", str(snapshots["etcd", "no users"]), *restore_flags(data_dir)], {}) == 0
        assert data_dir.parent.stat().st_mode & 0o777 == 0o700
    assert data_dir.stat().st_mode & 0o777 == 0o700
    before, client_url = contents(data_dir), f"http://127.0.0.1:{free_port()}"
    urls = [f"--{name}-client-urls={client_url}" for name in ("listen", "advertise")]
    urls.append(f"--listen-peer-urls=http://127.0.0.1:{free_port()}")
    commands = [[etcd, f"--data-dir={data_dir}", *urls] for etcd in (ETCD, DEBIAN_ETCD) if etcd.exists()]
    commands += [
        [ETCDUTL, "defrag", f"--data-dir={data_dir}"],
        [
            ETCDCTL,
            "snapshot",
            "restore",
            data_dir / "member/snap/db",
            "--skip-hash-check",
            f"--data-dir={tmp_path}/new",
        ],
    ]
    for command in commands:
        result = subprocess.run(command, capture_output=True, text=True, env=environment(), timeout=60, check=False)
        assert result.returncode, command
        assert "member/snap/db" in result.stderr, result.stderr
    assert contents(data_dir) == before


@pytest.mark.parametrize("name", [f"format{number}/{how}" for number in (1, 2, 3) for how in ("closed", "killed")])
def test_directories_of_every_released_format_are_exported_complete(name: str, tmp_path: Path) -> None:
    """Each archive is a data directory of an earlier release. Its export has the revision and hash recorded then."""
    with tarfile.open(FORMATS / f"{name}.tar.xz") as archive:
        archive.extractall(tmp_path / "data", filter="data")
    assert main(["snapshot", "export", str(tmp_path / "data"), str(tmp_path / "snapshot.db")], {}) == 0
    with open_mapped(tmp_path / "snapshot.db") as mapped:
        found = hash_history(mapped.bbolt)
    expected = json.loads((FORMATS / f"{name}.json").read_text())
    assert [found.revision, found.hash, found.compact_revision] == [expected["revision"], *expected["hash"]]
