"""The generator of the archived data directories. It runs a given release to write them.

    git worktree add ../format1 98760eb && make -C ../format1 lint
    python -m tests.system.formats.make ../format1/.venv/bin/dualmode tests/system/formats/format1

Later releases do not have the bugs that produce the `damaged-*` directories, so use `--only` for them. Format 2 has
`closed`, `killed` and `of-three`; format 3 also has `upgraded`. A commit's directory has format 3 as it wrote that.
Format 4 is SQLite's, as is `COMMIT-sqlite`. Write those with an installation that lacks rocksdict. Format 5 is
`staged`, which d2c6d237 was the first to write.

Each data directory is stored as a sparse archive, next to a JSON file of what that release reported to be in it. A new
format gets a new directory here; existing archives never change.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
import grpc

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from tests.harness.cluster import PROGRAMS, Cluster
from tests.harness.grpc_client import connect
from tests.harness.processes import is_http_ok
from tests.harness.servers import Server, start_member
from tests.harness.waiting import eventually
from tests.harness.writer import PAIRS_AND_NEW_KEYS, ConcurrentWriters
from tests.member.restore.commands import STEP, Request, compressed, run, upload
from tests.system.formats.facts import ROOT, MemberConnection, all_facts, local_facts

#: RocksDB's info log is left out: it holds no data, and contains paths of the machine that wrote it.
PACK: Final = ("tar", "--sparse", "--owner=0", "--group=0", "--numeric-owner", "--exclude=LOG", "--exclude=LOG.old.*")
_LEASE_TTL_SECONDS: Final = 1_000_000_000
#: Password hashing is deliberately slow, which these directories do not need.
FLAGS: Final = ("--bcrypt-cost=4",)


def fill(connection: MemberConnection, rounds: int = 3) -> None:
    """Write keys with partly compacted history, deletions, transactions and leases."""
    for lease_id in (7, 0x7FFF_FFFF_0000_0001):
        connection.call("Lease", "LeaseGrant", ID=lease_id, TTL=_LEASE_TTL_SECONDS)
    for number in range(rounds):
        for key in range(12):
            connection.call("KV", "Put", key=b"key/%02d" % key, value=b"%d of %d" % (number, key))
        connection.call("KV", "Put", key=b"\x00\xff\x80 binary", value=bytes(range(256)))
        connection.call("KV", "Put", key="schlüssel".encode(), value=b"")
        connection.call("KV", "Put", key=b"leased/%d" % number, value=b"x", lease=7)
        connection.call("KV", "Put", key=b"large/%d" % (number % 2), value=b"%d of many" % number * 4000, lease=7)
        connection.call("KV", "Put", key=b"key/04", value=b"gone" * 8000)
        connection.call("KV", "DeleteRange", key=b"key/03", range_end=b"key/06")
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"pair/%d" % one, value=b"%d" % number)) for one in (1, 2)]
        connection.call("KV", "Txn", success=puts)
        if number == 0:
            revision = connection.call("KV", "Range", key=b"x").header.revision
            connection.call("KV", "Compact", message="Compaction", revision=revision - 4, physical=True)


def make_users(connection: MemberConnection) -> None:
    """Create roles for a key, a range and all keys, and users with and without a password; enable authentication."""
    for role, kind, key, end in (
        ("reader", authpb.Permission.READ, b"key/", b"key0"),
        ("writer", authpb.Permission.READWRITE, b"pair/1", b""),
        ("all", authpb.Permission.READWRITE, b"\0", b"\0"),
    ):
        connection.call("Auth", "RoleAdd", name=role)
        permission = authpb.Permission(permType=kind, key=key, range_end=end)
        connection.call("Auth", "RoleGrantPermission", name=role, perm=permission)
    connection.call("Auth", "RoleAdd", name="root")
    for user, password, roles in (
        (*ROOT, ["root"]),
        ("alice", "in wonderland", ["reader", "writer"]),
        ("by certificate", "", ["all"]),
    ):
        options = authpb.UserAddOptions(no_password=not password)
        connection.call("Auth", "UserAdd", name=user, password=password, options=options)
        for role in roles:
            connection.call("Auth", "UserGrantRole", user=user, role=role)
    connection.call("Auth", "AuthEnable")
    connection.log_in(*ROOT)


def past_revisions(connection: MemberConnection) -> list[int]:
    """Return two past revisions that are not compacted."""
    header = connection.call("KV", "Range", key=b"x").header
    compacted = connection.call("Maintenance", "HashKV", revision=0).compact_revision
    return [max(1, compacted + 1), (max(1, compacted) + header.revision) // 2]


def write_load(server: Server, seconds: float) -> None:
    """Write from several clients, and kill the server after `seconds`."""
    with ConcurrentWriters(PAIRS_AND_NEW_KEYS).running([server.target], timeout_seconds=10.0):
        time.sleep(seconds)  # the duration of the load, not a wait for a condition
        server.kill()


# --- Intact directories ------------------------------------------------------------------------------------------


def closed(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory with users and an alarm, after a graceful shutdown."""
    with start_member((program, "member"), "closed", work, flags=FLAGS) as server:
        with MemberConnection(server.target) as connection:
            fill(connection)
            make_users(connection)
            own_id = connection.call("Maintenance", "Status").header.member_id
            connection.call("Maintenance", "Alarm", action=pb.AlarmRequest.ACTIVATE, memberID=own_id, alarm=pb.NOSPACE)
            facts = all_facts(connection, past_revisions(connection))
        server.stop()
        return server.data_directory, facts


def killed(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory by killing the member while four clients write. Its log was never compacted."""
    with start_member((program, "member"), "killed", work, flags=FLAGS) as server:
        with MemberConnection(server.target) as connection:
            fill(connection)
        write_load(server, 0.3)
        return _copy_and_restart(server, work)


def staged(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory by killing the member during its second restore, so that it has three stores."""
    with start_member((program, "member"), "staged", work, flags=FLAGS) as server:
        endpoints, file = f"--endpoints={server.url}", work / "snapshot.db"
        with MemberConnection(server.target) as connection:
            fill(connection)
            run("snapshot", "save", file, endpoints)
            fill_more(connection, 5)
            subprocess.run([program, "restore", file, "--apply", endpoints], check=True, timeout=120)
            fill_more(connection, 3)
        with connect(server) as client:
            data, last = compressed(file.read_bytes()), client(STEP, action=Request.CHECK).completed.id
            sha256 = hashlib.sha256(data).digest()
            begun = client(STEP, action=Request.BEGIN, size=len(data), sha256=sha256, known_id=last)
            assert all(one.is_staged for one in upload(client, {"id": begun.id, "sha256": sha256}, data))
        server.kill()
        return _copy_and_restart(server, work)


def with_log_snapshots(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory with log snapshots and two segments, restarted and then killed under load."""
    flags = (*FLAGS, "--snapshot-count=50", "--snapshot-catchup-entries=20")
    with start_member((program, "member"), "log-snapshots", work, flags=flags) as server:
        with MemberConnection(server.target) as connection:
            for _ in range(65):
                connection.call("KV", "Put", key=b"long", value=b"x" * 1_000_000)
            fill(connection, rounds=6)
        server.stop()
        server.start()
        write_load(server, 0.2)
        return _copy_and_restart(server, work)


def upgraded(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a format 2 directory that the first format 3 release has used, with records in both column families."""
    server = start_member((program, "member"), "closed", work, flags=FLAGS)
    server.stop()
    shutil.rmtree(server.data_directory)
    with tarfile.open(Path(__file__).parent / "format2" / "closed.tar.xz") as archive:
        archive.extractall(server.data_directory, filter="data")
    server.launch()  # its NOSPACE alarm keeps /health from succeeding
    with server, MemberConnection(server.target) as connection:
        eventually(
            lambda: is_http_ok("127.0.0.1", int(server.target.rpartition(":")[2]), "/version"), "the member serves"
        )
        connection.log_in(*ROOT)
        own_id = connection.call("Maintenance", "Status").header.member_id
        connection.call("Maintenance", "Alarm", action=pb.AlarmRequest.DEACTIVATE, memberID=own_id, alarm=pb.NOSPACE)
        fill_more(connection, 30)
        facts = all_facts(connection, past_revisions(connection))
    return server.data_directory, facts


def _copy_and_restart(server: Server, work: Path) -> tuple[Path, dict[str, Any]]:
    """Return a copy of the killed member's directory, and what that release finds in it when it restarts."""
    copy = work / "left"
    shutil.copytree(server.data_directory, copy)
    server.start()
    with MemberConnection(server.target) as connection:
        facts = all_facts(connection, past_revisions(connection))
    server.stop()
    return copy, facts


def of_three(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create the directory of the last member to join a cluster of three. Its store came from a snapshot."""
    PROGRAMS["released"] = (program, "member")
    flags = (*FLAGS, "--snapshot-count=50", "--snapshot-catchup-entries=5")
    with Cluster(work, flags) as cluster:
        cluster.start_new({"m0": "released"})
        with MemberConnection(cluster.members["m0"].target) as connection:
            fill(connection, rounds=6)
            for name in ("m1", "m2"):
                cluster.add(name, "released", learner=True)
                cluster.promote(name)
            fill_more(connection, 160)
            cluster.wait_until_equal()
            facts = all_facts(connection, past_revisions(connection))
        with MemberConnection(cluster.members["m2"].target) as connection:
            facts |= local_facts(connection)
        cluster.stop("m2")
        return cluster.members["m2"].directory, facts


def fill_more(connection: MemberConnection, count: int) -> None:
    """Add `count` log entries."""

    def put(number: int) -> bool:
        try:
            connection.call("KV", "Put", key=b"more/%d" % (number % 7), value=b"%d" % number)
        except grpc.RpcError:  # an election
            return False
        return True

    for number in range(count):
        eventually(lambda number=number: put(number), "a Put succeeds")  # type: ignore[misc]


# --- Damaged by that release --------------------------------------------------------------------------------------


def without_snapshot_record(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory whose store names a log snapshot that the log lacks. The first release cannot start it."""
    flags = (*FLAGS, "--snapshot-count=1000")
    with start_member((program, "member"), "no-record", work, flags=flags) as server:
        with MemberConnection(server.target) as connection:
            fill_more(connection, 700)
        server.stop()
        server.start()
        with MemberConnection(server.target) as connection:
            applied = connection.call("Maintenance", "Status").raftAppliedIndex
            fill_more(connection, 1000 - applied)
            facts = all_facts(connection, past_revisions(connection))
            time.sleep(0.5)  # the log snapshot is taken in the background, without a signal
        server.kill()
        server.start()
        server.stop()
        return server.data_directory, facts


def without_members(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory whose log snapshot lacks the other two members. The first release would elect itself."""
    PROGRAMS["released"] = (program, "member")
    with Cluster(work, (*FLAGS, "--snapshot-count=1000")) as cluster:
        cluster.start_new({"m0": "released"})
        with MemberConnection(cluster.members["m0"].target) as connection:
            fill_more(connection, 600)
            for name in ("m1", "m2"):
                cluster.add(name, "released", learner=True)
                cluster.promote(name)
            cluster.move_leader("m0")
            fill_more(connection, 450)
            cluster.wait_until_equal()
            facts = local_facts(connection)
        time.sleep(0.5)  # as above
        cluster.kill("m0")
        cluster.restart("m0")
        cluster.stop("m0")
        return cluster.members["m0"].directory, facts


_GENERATORS: Final[dict[str, Callable[[str, Path], tuple[Path, dict[str, Any]]]]] = {
    "closed": closed,
    "killed": killed,
    "staged": staged,
    "log-snapshots": with_log_snapshots,
    "of-three": of_three,
    "upgraded": upgraded,
    "damaged-no-record": without_snapshot_record,
    "damaged-no-members": without_members,
}


@click.command()
@click.argument("program", type=click.Path(exists=True, resolve_path=True))
@click.argument("output_dir", type=click.Path(path_type=Path))
@click.option("--only", type=click.Choice(list(_GENERATORS)), help="Generate only this directory.")
def main(program: str, output_dir: Path, only: str | None) -> None:
    """Write data directories with PROGRAM and archive them in OUTPUT_DIR."""
    output_dir.mkdir(parents=True, exist_ok=True)
    for name in [only] if only else list(_GENERATORS):
        with tempfile.TemporaryDirectory(prefix="formats-") as work:
            directory, facts = _GENERATORS[name](program, Path(work))
            archive = output_dir / f"{name}.tar.xz"
            subprocess.run([*PACK, "-C", directory, "-cJf", archive, "."], check=True)
        lines = (f"{json.dumps(fact)}: {json.dumps(value)}" for fact, value in facts.items())
        (output_dir / f"{name}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
        print(f"{archive}: {archive.stat().st_size} bytes, revision {facts['revision']}")


if __name__ == "__main__":
    main()
