"""The generator of the archived data directories, which runs the release that is to have written them.

    git worktree add ../format1 98760eb && make -C ../format1 lint
    python -m tests.formats.make ../format1/.venv/bin/dualmode tests/formats/format1

Later releases do not have the bugs that produce the `damaged-*` directories, so use `--only` for them. Format 2 has
`closed`, `killed` and `of-three`; format 3 also has `upgraded`.

Each data directory is stored as a sparse archive, next to a JSON file of what that release reported to be in it. A new
format gets a new directory here; existing archives never change.
"""

from __future__ import annotations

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
from tests.formats.facts import ROOT, Asker, all_facts, local_facts
from tests.interop.clusters.cluster import PROGRAMS, Cluster, eventually
from tests.interop.crash import Ledger, Writer
from tests.interop.processes import is_http_ok
from tests.interop.servers import Server, start_member

#: RocksDB's info log is left out: it holds no data, and contains paths of the machine that wrote it.
_PACK: Final = ("tar", "--sparse", "--owner=0", "--group=0", "--numeric-owner", "--exclude=LOG", "--exclude=LOG.old.*")
_LONG_SECONDS: Final = 1_000_000_000
#: Password hashing is deliberately slow, which these directories do not need.
_FLAGS: Final = ("--bcrypt-cost=4",)


def fill(asker: Asker, rounds: int = 3) -> None:
    """Write keys with partly compacted history, deletions, transactions and leases."""
    for lease_id in (7, 0x7FFF_FFFF_0000_0001):
        asker.ask("Lease", "LeaseGrant", ID=lease_id, TTL=_LONG_SECONDS)
    for number in range(rounds):
        for key in range(12):
            asker.ask("KV", "Put", key=b"key/%02d" % key, value=b"%d of %d" % (number, key))
        asker.ask("KV", "Put", key=b"\x00\xff\x80 binary", value=bytes(range(256)))
        asker.ask("KV", "Put", key="schlüssel".encode(), value=b"")
        asker.ask("KV", "Put", key=b"leased/%d" % number, value=b"x", lease=7)
        asker.ask("KV", "Put", key=b"large/%d" % (number % 2), value=b"%d of many" % number * 4000, lease=7)
        asker.ask("KV", "Put", key=b"key/04", value=b"gone" * 8000)
        asker.ask("KV", "DeleteRange", key=b"key/03", range_end=b"key/06")
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"pair/%d" % one, value=b"%d" % number)) for one in (1, 2)]
        asker.ask("KV", "Txn", success=puts)
        if number == 0:
            revision = asker.ask("KV", "Range", key=b"x").header.revision
            asker.ask("KV", "Compact", message="Compaction", revision=revision - 4, physical=True)


def make_users(asker: Asker) -> None:
    """Create roles for a key, a range and all keys, and users with and without a password; enable authentication."""
    for role, kind, key, end in (
        ("reader", authpb.Permission.READ, b"key/", b"key0"),
        ("writer", authpb.Permission.READWRITE, b"pair/1", b""),
        ("all", authpb.Permission.READWRITE, b"\0", b"\0"),
    ):
        asker.ask("Auth", "RoleAdd", name=role)
        permission = authpb.Permission(permType=kind, key=key, range_end=end)
        asker.ask("Auth", "RoleGrantPermission", name=role, perm=permission)
    asker.ask("Auth", "RoleAdd", name="root")
    for user, password, roles in (
        (*ROOT, ["root"]),
        ("alice", "in wonderland", ["reader", "writer"]),
        ("by certificate", "", ["all"]),
    ):
        options = authpb.UserAddOptions(no_password=not password)
        asker.ask("Auth", "UserAdd", name=user, password=password, options=options)
        for role in roles:
            asker.ask("Auth", "UserGrantRole", user=user, role=role)
    asker.ask("Auth", "AuthEnable")
    asker.log_in(*ROOT)


def past_revisions(asker: Asker) -> list[int]:
    """Return two past revisions that are not compacted."""
    header = asker.ask("KV", "Range", key=b"x").header
    compacted = asker.ask("Maintenance", "HashKV", revision=0).compact_revision
    return [max(1, compacted + 1), (max(1, compacted) + header.revision) // 2]


def write_load(server: Server, seconds: float) -> None:
    """Write from several clients, and kill the server after `seconds`."""
    writers = [Writer(server, Ledger(f"writer{number}"), number) for number in range(4)]
    for writer in writers:
        writer.start()
    time.sleep(seconds)  # the duration of the load, not a wait for a condition
    server.kill()
    for writer in writers:
        writer.join(20)


# --- The data dirs -----------------------------------------------------------------------------------------------


def closed(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory with users and an alarm, after a graceful shutdown."""
    with start_member((program, "member"), "closed", work, flags=_FLAGS) as server:
        with Asker(server.target) as asker:
            fill(asker)
            make_users(asker)
            own_id = asker.ask("Maintenance", "Status").header.member_id
            asker.ask("Maintenance", "Alarm", action=pb.AlarmRequest.ACTIVATE, memberID=own_id, alarm=pb.NOSPACE)
            facts = all_facts(asker, past_revisions(asker))
        server.stop()
        return server.data_directory, facts


def killed(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory by killing the member while four clients write. Its log was never compacted."""
    with start_member((program, "member"), "killed", work, flags=_FLAGS) as server:
        with Asker(server.target) as asker:
            fill(asker)
        write_load(server, 0.3)
        return _as_found(server, work)


def with_log_snapshots(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory with log snapshots and two segments, restarted and then killed under load."""
    flags = (*_FLAGS, "--snapshot-count=50", "--snapshot-catchup-entries=20")
    with start_member((program, "member"), "log-snapshots", work, flags=flags) as server:
        with Asker(server.target) as asker:
            for _ in range(65):
                asker.ask("KV", "Put", key=b"long", value=b"x" * 1_000_000)
            fill(asker, rounds=6)
        server.stop()
        server.start()
        write_load(server, 0.2)
        return _as_found(server, work)


def upgraded(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a format 2 directory that the first format 3 release has used, with records in both column families."""
    server = start_member((program, "member"), "closed", work, flags=_FLAGS)
    server.stop()
    shutil.rmtree(server.data_directory)
    with tarfile.open(Path(__file__).parent / "format2" / "closed.tar.xz") as archive:
        archive.extractall(server.data_directory, filter="data")
    server.launch()  # its NOSPACE alarm keeps /health from succeeding
    with server, Asker(server.target) as asker:
        eventually(lambda: is_http_ok("127.0.0.1", int(server.target.rpartition(":")[2]), "/version"), "it serves")
        asker.log_in(*ROOT)
        own_id = asker.ask("Maintenance", "Status").header.member_id
        asker.ask("Maintenance", "Alarm", action=pb.AlarmRequest.DEACTIVATE, memberID=own_id, alarm=pb.NOSPACE)
        fill_more(asker, 30)
        facts = all_facts(asker, past_revisions(asker))
    return server.data_directory, facts


def _as_found(server: Server, work: Path) -> tuple[Path, dict[str, Any]]:
    """Return a copy of the killed member's directory, and what that release finds in it when it restarts."""
    left = work / "left"
    shutil.copytree(server.data_directory, left)
    server.start()
    with Asker(server.target) as asker:
        facts = all_facts(asker, past_revisions(asker))
    server.stop()
    return left, facts


def of_three(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create the directory of the last member to join a cluster of three. Its store came from a snapshot."""
    PROGRAMS["of a release"] = (program, "member")
    flags = (*_FLAGS, "--snapshot-count=50", "--snapshot-catchup-entries=5")
    with Cluster(work, flags) as cluster:
        cluster.start_new({"m0": "of a release"})
        with Asker(cluster.members["m0"].target) as asker:
            fill(asker, rounds=6)
            for name in ("m1", "m2"):
                cluster.add(name, "of a release", learner=True)
                cluster.promote(name)
            fill_more(asker, 160)
            cluster.wait_until_equal()
            facts = all_facts(asker, past_revisions(asker))
        with Asker(cluster.members["m2"].target) as asker:
            facts |= local_facts(asker)
        cluster.stop("m2")
        return cluster.members["m2"].directory, facts


def fill_more(asker: Asker, count: int) -> None:
    """Add `count` log entries."""

    def put(number: int) -> bool:
        try:
            asker.ask("KV", "Put", key=b"more/%d" % (number % 7), value=b"%d" % number)
        except grpc.RpcError:  # an election
            return False
        return True

    for number in range(count):
        eventually(lambda number=number: put(number), "a Put is taken")  # type: ignore[misc]


# --- Damaged by that release --------------------------------------------------------------------------------------


def without_snapshot_record(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory whose store names a log snapshot that the log lacks. The first release cannot start it."""
    flags = (*_FLAGS, "--snapshot-count=1000")
    with start_member((program, "member"), "no-record", work, flags=flags) as server:
        with Asker(server.target) as asker:
            fill_more(asker, 700)
        server.stop()
        server.start()
        with Asker(server.target) as asker:
            applied = asker.ask("Maintenance", "Status").raftAppliedIndex
            fill_more(asker, 1000 - applied)
            facts = all_facts(asker, past_revisions(asker))
            time.sleep(0.5)  # the log snapshot is taken in the background, without a signal
        server.kill()
        server.start()
        server.stop()
        return server.data_directory, facts


def without_members(program: str, work: Path) -> tuple[Path, dict[str, Any]]:
    """Create a directory whose log snapshot lacks the other two members. The first release would elect itself."""
    PROGRAMS["of a release"] = (program, "member")
    with Cluster(work, (*_FLAGS, "--snapshot-count=1000")) as cluster:
        cluster.start_new({"m0": "of a release"})
        with Asker(cluster.members["m0"].target) as asker:
            fill_more(asker, 600)
            for name in ("m1", "m2"):
                cluster.add(name, "of a release", learner=True)
                cluster.promote(name)
            cluster.move_leader("m0")
            fill_more(asker, 450)
            cluster.wait_until_equal()
            facts = local_facts(asker)
        time.sleep(0.5)  # as above
        cluster.kill("m0")
        cluster.restart("m0")
        cluster.stop("m0")
        return cluster.members["m0"].directory, facts


_MADE: Final[dict[str, Callable[[str, Path], tuple[Path, dict[str, Any]]]]] = {
    "closed": closed,
    "killed": killed,
    "log-snapshots": with_log_snapshots,
    "of-three": of_three,
    "upgraded": upgraded,
    "damaged-no-record": without_snapshot_record,
    "damaged-no-members": without_members,
}


@click.command()
@click.argument("program", type=click.Path(exists=True, resolve_path=True))
@click.argument("folder", type=click.Path(path_type=Path))
@click.option("--only", type=click.Choice(list(_MADE)), help="this one alone")
def main(program: str, folder: Path, only: str | None) -> None:
    """Write data directories with PROGRAM and archive them in FOLDER."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in [only] if only else list(_MADE):
        with tempfile.TemporaryDirectory(prefix="formats-") as work:
            directory, facts = _MADE[name](program, Path(work))
            archive = folder / f"{name}.tar.xz"
            subprocess.run([*_PACK, "-C", directory, "-cJf", archive, "."], check=True)
        lines = (f"{json.dumps(fact)}: {json.dumps(value)}" for fact, value in facts.items())
        (folder / f"{name}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
        print(f"{archive}: {archive.stat().st_size} bytes, revision {facts['revision']}")


if __name__ == "__main__":
    main()
