"""The intact data directories that the trials damage, and the member process that runs on them."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import tarfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, Final

from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.engines.choice import AUTO, ROCKSDB, resolve
from tests.harness.cluster import Cluster
from tests.harness.processes import ServerProcess, free_port, is_http_ok
from tests.harness.servers import DUALMODE
from tests.system.formats.facts import MemberConnection, all_facts
from tests.system.formats.make import fill, fill_more

#: Small segments keep a trial cheap. Frequent log snapshots give the store several table files and MANIFEST records.
_FLAGS: Final = ("--wal-segment-bytes=4000000", "--snapshot-count=60", "--snapshot-catchup-entries=5")
_FORMAT_2: Final = Path(__file__).parents[2] / "system/formats/format2/killed.tar.xz"


@dataclass(frozen=True)
class Base:
    """An intact data directory and everything that a member must serve from it."""

    name: str
    path: Path
    facts: dict[str, Any]
    backup_digest: str


class Member:
    """The only member of its cluster, run as a process on `data_dir`."""

    def __init__(self, data_dir: Path, log_name: str = "member") -> None:
        port, peer_url = free_port(), f"http://127.0.0.1:{free_port()}"
        self.target = f"127.0.0.1:{port}"
        command = [*DUALMODE, "member", "--name=m", f"--data-dir={data_dir}", *_FLAGS]
        command += [f"--listen-client-urls=http://{self.target}", f"--advertise-client-urls=http://{self.target}"]
        command += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
        command += [f"--initial-cluster=m={peer_url}"]
        self.process = ServerProcess(
            log_name, command, data_dir.parent, lambda: is_http_ok("127.0.0.1", port, "/health")
        )


def copy_sparse(source: Path, target: Path) -> None:
    """Copy a directory without writing the zeros of its preallocated log segments."""
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def read_facts(connection: MemberConnection) -> dict[str, Any]:
    """Return the member's keys, history hash, leases, users and members."""
    return all_facts(connection, [])


def backup_digest(connection: MemberConnection, file: Path) -> str:
    """Save a snapshot to `file` and return a digest of its records and leases."""
    file.write_bytes(connection.snapshot())
    digest = hashlib.sha256()
    with open_mapped(file) as mapped:
        mapped.check_hash()
        for bucket in (b"key", b"lease"):
            for item in mapped.bbolt.items(bucket):
                digest.update(repr(item).encode())
    return digest.hexdigest()


def _fresh(data_dir: Path) -> None:
    member = Member(data_dir)
    with member.process, MemberConnection(member.target) as connection:
        fill(connection)


def _restored(data_dir: Path) -> None:
    member, file = Member(data_dir.with_name("original")), data_dir.with_name("backup.db")
    with member.process, MemberConnection(member.target) as connection:
        fill(connection)
        _write(connection, "restored", 200)
        file.write_bytes(connection.snapshot())
    restore = [*DUALMODE, "ctl", "snapshot", "restore", str(file), f"--data-dir={data_dir}"]
    subprocess.run(restore, check=True, capture_output=True, timeout=120)


def _upgraded(data_dir: Path) -> None:
    with tarfile.open(_FORMAT_2) as archive:
        archive.extractall(data_dir, filter="data")


def _caught_up(data_dir: Path) -> None:
    """Create a member that received its store as a snapshot from a leader, which has since left the cluster."""
    with Cluster(data_dir.parent, _FLAGS) as cluster:
        cluster.start_new({"leader": "dualmode"})
        with MemberConnection(cluster.members["leader"].target) as connection:
            fill(connection)
            fill_more(connection, 100)
        cluster.add("m", "dualmode", learner=True)
        cluster.promote("m")
        cluster.move_leader("m")
        cluster.remove("leader")
        cluster.stop("m")
        shutil.move(cluster.members["m"].directory, data_dir)
    assert list(data_dir.glob("member/store-*")), "the member caught up without a snapshot"


ORIGINS: Final[dict[str, Callable[[Path], None]]] = {
    "fresh": _fresh,
    "restored": _restored,
    "upgraded": _upgraded,
    "caught-up": _caught_up,
}
if resolve(AUTO) != ROCKSDB:  # The matrix covers the engine of the Python that runs it.
    del ORIGINS["upgraded"]


def _write(connection: MemberConnection, prefix: str, count: int) -> None:
    """Put keys with incompressible values, some of them stored by reference or in blob files."""
    random = Random(prefix)
    for number in range(count):
        value = random.randbytes(20_000 if number % 25 == 0 else 5000 if number % 5 == 2 else 300)
        connection.call("KV", "Put", key=f"{prefix}/{number}".encode(), value=value)


def _fill_segment(connection: MemberConnection) -> None:
    """Make the log continue in a second segment, without enlarging the store."""
    for _ in range(5):
        connection.call("KV", "DeleteRange", key=b"x" * 1_000_000)


def build(origin: str, work: Path) -> list[Base]:
    """Create a data directory of this origin, use it, and return it as it is after a kill and after a stop."""
    data_dir = work / origin / "data"
    data_dir.parent.mkdir()
    ORIGINS[origin](data_dir)
    bases = []
    for ending in ("killed", "stopped"):
        member = Member(data_dir)
        with member.process, MemberConnection(member.target) as connection:
            # A restored member that was killed early still has the log from index 1, which makes an empty store look
            # plausible. The other directories get several log snapshots and segments.
            is_young = (origin, ending) == ("restored", "killed")
            _write(connection, ending, 10 if is_young else 100)
            if not is_young:
                _fill_segment(connection)
                _write(connection, f"{ending}-last", 15)
            facts, digest = read_facts(connection), backup_digest(connection, work / origin / "backup.db")
            if ending == "killed":
                member.process.kill()
        copy_sparse(data_dir, work / origin / ending)
        bases.append(Base(f"{origin}/{ending}", work / origin / ending, facts, digest))
    return bases
