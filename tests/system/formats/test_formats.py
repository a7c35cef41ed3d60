"""Data directories of every released format still hold what they held for the release that wrote them.

`make.py` describes how they were created.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from dualmode.member.directory import store_directories
from dualmode.member.directory.open_member import Bootstrap, open_member
from dualmode.member.directory.start_checks import StoredState
from dualmode.member.offline import data_dirs
from dualmode.storage.backend import Backend
from dualmode.storage.failures import CORRUPTION_MARKER
from dualmode.storage.layout import FORMAT, STATE_ROW
from tests.harness.processes import ServerProcess, free_port, is_http_ok
from tests.harness.servers import DUALMODE
from tests.releases import V0_5_0, V0_6_0, V0_7_0, V0_13_0, on_both_engines
from tests.system.formats.facts import ROOT, MemberConnection, all_facts

ARCHIVES = Path(__file__).parent
#: The directories of single-member clusters.
SINGLE_MEMBER = [
    *("format1/closed", "format1/killed", "format1/log-snapshots"),
    *("format2/closed", "format2/killed"),
    *("format3/closed", "format3/killed", "format3/upgraded"),
    *(f"{V0_5_0}/closed", f"{V0_5_0}/killed"),
    *(f"{V0_6_0}/closed", f"{V0_6_0}/killed"),
    *("format4/closed", "format4/killed"),
    *(f"{release}/{state}" for release in on_both_engines() for state in ("closed", "killed")),
    *(f"{V0_13_0}/staged", f"{V0_13_0}-sqlite/staged"),
]
#: The directories of one member of three.
OF_THREE = ["format1/of-three", "format2/of-three", "format3/of-three"]

pytestmark = pytest.mark.interop


def recorded_facts(name: str) -> dict[str, Any]:
    """Return the facts that the writing release reported for a directory."""
    facts: dict[str, Any] = json.loads((ARCHIVES / f"{name}.json").read_text())
    return facts


def covered_revisions(facts: dict[str, Any]) -> list[int]:
    """Return the past revisions that the facts cover."""
    return [int(revision) for revision in facts["past"]]


def as_json(facts: dict[str, Any]) -> Any:
    """Return `facts` as JSON would store them, with lists for tuples."""
    return json.loads(json.dumps(facts))


def unstarted_member(name: str, work: Path, probe: Callable[[int, ServerProcess], bool], *flags: str) -> Any:
    """Return an unstarted member on a copy of the directory, and its client port. `probe` tests readiness."""
    if not (name.startswith("format4/") or "-sqlite/" in name):
        pytest.importorskip("rocksdict")
    data_dir, expected = work / name, recorded_facts(name)
    work.mkdir(exist_ok=True)
    with tarfile.open(ARCHIVES / f"{name}.tar.xz") as archive:
        archive.extractall(data_dir, filter="data")
    own_name = next(member[1] for member in expected["members"] if member[0] == expected["member"])
    port, peer_url = free_port(), f"http://127.0.0.1:{free_port()}"
    client_url = f"http://127.0.0.1:{port}"
    command = [*DUALMODE, "member", f"--name={own_name}", f"--data-dir={data_dir}", f"--listen-peer-urls={peer_url}"]
    command += [f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}"]
    command += [f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster={own_name}={peer_url}", *flags]
    process = ServerProcess(Path(name).name, command, work, lambda: probe(port, process))
    return process, port


@contextmanager
def running_member(name: str, work: Path, *flags: str) -> Iterator[MemberConnection]:
    """Run a member on a copy of the directory, and yield a connection to it."""
    process, port = unstarted_member(name, work, lambda port, _: is_http_ok("127.0.0.1", port, "/version"), *flags)
    with process, MemberConnection(f"127.0.0.1:{port}") as connection:
        yield connection


def has_tried_to_lead(port: int, process: ServerProcess) -> bool:
    """Return whether the member has become leader or has started a second election."""
    text = process.log_path.read_text()
    return "became leader" in text or text.count("is starting a new election") > 1


def elects_itself(name: str, work: Path) -> bool:
    """Return whether a member of a larger cluster elects itself without the others."""
    process, _ = unstarted_member(name, work, has_tried_to_lead)
    with process:
        return "became leader" in process.log_path.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("name", SINGLE_MEMBER)
def test_a_single_member_data_dir_of_each_released_format_keeps_all_its_data(name: str, tmp_path: Path) -> None:
    """`name` is a data directory that an earlier release wrote. Its "facts" are what that release served from it."""
    expected = recorded_facts(name)
    with running_member(name, tmp_path) as connection:
        if expected["users"]:
            connection.log_in(*ROOT)
        assert as_json(all_facts(connection, covered_revisions(expected))) == expected
        if expected["users"]:
            connection.log_in("alice", "in wonderland")
            assert connection.call("KV", "Range", key=b"key/00").kvs[0].value == b"2 of 0"
            with pytest.raises(grpc.RpcError, match="permission denied"):
                connection.call("KV", "Range", key=b"leased/0")


@pytest.mark.slow
@pytest.mark.parametrize("name", [*OF_THREE, pytest.param(f"{V0_7_0}-sqlite/of-three", marks=pytest.mark.full)])
def test_an_archived_data_dir_of_a_three_member_cluster_keeps_its_data_and_needs_a_quorum(
    name: str, tmp_path: Path
) -> None:
    """The directory of one member, written by an earlier release, cannot elect itself without its peers.

    Once those are removed, it serves the data that the release recorded. --force-new-cluster also compacts the history.
    """
    expected = recorded_facts(name)
    assert not elects_itself(name, tmp_path / "alone")
    with running_member(name, tmp_path / "forced", "--force-new-cluster") as connection:
        assert as_json(all_facts(connection, []))["keys"] == expected["keys"]
    process, port = unstarted_member(name, tmp_path, lambda port, _: is_http_ok("127.0.0.1", port, "/version"))
    member_dir = tmp_path / name / "member"
    open_member(member_dir, member_dir / "wal", Bootstrap("", {}, ""), forced_peer_urls=()).close()
    with process, MemberConnection(f"127.0.0.1:{port}") as connection:
        found = as_json(all_facts(connection, covered_revisions(expected)))
    assert [one[0] for one in found.pop("members")] == [expected["member"]]
    assert found == {name: expected[name] for name in found}


@pytest.mark.slow
@pytest.mark.plain
@pytest.mark.parametrize("name", ["format1/closed", "format2/closed", "format3/upgraded"])
@pytest.mark.rocksdb
def test_a_migration_that_is_killed_at_any_step_starts_over(name: str, tmp_path: Path) -> None:
    """Each copy of an old store is killed at a different step of its upgrade to the current format.

    When reopened, all hold the same rows as the last copy, which is upgraded without interruption.
    """
    from dualmode.storage.engines.rocksdb.options import open_families
    from tests.storage.engines.rocksdb.killed_migration import STEPS

    with tarfile.open(ARCHIVES / f"{name}.tar.xz") as archive:
        archive.extractall(tmp_path, [one for one in archive if "/store" in one.name], filter="data")
    copies = [shutil.copytree(tmp_path / "member" / "store", tmp_path / str(step)) for step in range(STEPS)]
    command = [sys.executable, "-m", "tests.storage.engines.rocksdb.killed_migration", *copies]
    codes = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout.split()
    assert codes.count(str(-signal.SIGKILL)) >= 8
    assert codes[-1] == "0"
    for copy in copies:
        families = open_families(copy, read_only=True)
        assert families.records is None or families.main.get(STATE_ROW)[0] == FORMAT, "the format is recorded first"
    found = [all_rows(copy) for copy in copies]
    assert found == [found[-1]] * STEPS


def all_rows(directory: Path) -> list[tuple[bytes, bytes]]:
    backend = Backend.open(directory)
    try:
        return list(backend.scan(b"", b"\xff"))
    finally:
        backend.close()


# --- Damaged by the release that wrote them ---------------------------------------------------------------------------


@pytest.mark.slow
def test_a_member_starts_with_a_log_snapshot_that_has_no_wal_record(tmp_path: Path) -> None:
    """The archived directory has a Raft snapshot file that its WAL does not mention. All its data is still served."""
    expected = recorded_facts("format1/damaged-no-record")
    with running_member("format1/damaged-no-record", tmp_path) as connection:
        assert as_json(all_facts(connection, covered_revisions(expected))) == expected


@pytest.mark.slow
def test_a_member_whose_log_snapshot_lacks_its_peers_does_not_elect_itself(tmp_path: Path) -> None:
    """The archived directory's Raft snapshot omits the other members. Leading alone would split the cluster."""
    assert not elects_itself("format1/damaged-no-members", tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("name", [*SINGLE_MEMBER, *OF_THREE])
def test_the_verification_after_a_corruption_finds_none_in_an_intact_directory(name: str, tmp_path: Path) -> None:
    unstarted_member(name, tmp_path, lambda *_: True)
    directory = store_directories.current(tmp_path / name / "member")
    Backend.open(directory).close()  # Every release that writes the marker migrates the store first.
    (directory / CORRUPTION_MARKER).touch()
    assert StoredState.read(directory).exists
    assert not (directory / CORRUPTION_MARKER).exists()


@pytest.mark.full
@pytest.mark.parametrize("name", [*SINGLE_MEMBER, *OF_THREE])
def test_the_export_of_an_intact_directory_matches_its_digest(name: str, tmp_path: Path) -> None:
    unstarted_member(name, tmp_path, lambda *_: True)
    assert data_dirs.export(tmp_path / name, tmp_path / "snapshot.db", None, lambda *_: None).records
