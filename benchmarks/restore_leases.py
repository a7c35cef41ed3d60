"""How long writes wait while `dualmode restore` rewinds a cluster that has many leased keys.

The cluster is filled from a snapshot, and then rewound to that snapshot. Meanwhile a client of each member overwrites,
creates and deletes leased keys, one at a time. The members must end up with the same hash, and with those writes.
"""

from __future__ import annotations

import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

import click

import dualmode
from benchmarks.capacity import connect
from benchmarks.tables import table
from dualmode.backups.format.folded_snapshots import Folded, Row, row_name, write_folded
from dualmode.backups.locations.interface import no_progress
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.mvcc import keyvalue
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.programs import BUILDS, command, member_command
from tests.harness.servers import make_certificates

#: About the size of a Kubernetes Event.
_VALUE_BYTES: Final = 500
_TTL_SECONDS: Final = 3600
_WRITE_INTERVAL_SECONDS: Final = 0.05


def _key(number: int) -> bytes:
    return b"/registry/events/%08d" % number


def _write_snapshot(file: Path, keys: int, leases: int) -> None:
    rng = Random(0)

    def rows() -> Iterator[Row]:
        for number in range(keys):
            revision, value = number + 2, rng.randbytes(_VALUE_BYTES // 2).hex().encode()
            yield row_name(revision), keyvalue.encode(_key(number), revision, revision, 1, value, 1 + number % leases)

    with dualmode.Member() as member, member.client() as client:
        client.snapshot(empty := file.with_suffix(".empty"))
    with open_mapped(empty) as base:
        ttls = dict.fromkeys(range(1, leases + 1), _TTL_SECONDS)
        write_folded(Folded(base.bbolt, rows(), ttls, False, keys + 2, True), file, no_progress)


def _write(member: ClusterMember, numbers: range, restore: subprocess.Popen[bytes]) -> list[tuple[float, int]]:
    """Change leased keys until `restore` has exited. Return each write's duration in seconds, and its revision."""
    rng, writes, values = Random(numbers.start), [], {}
    with connect(member) as client:
        while restore.poll() is None:
            key, began = _key(rng.choice(numbers)), time.monotonic()
            if rng.random() < 0.2:
                revision = client.delete(key).revision
                values.pop(key, None)
            else:
                values[key] = b"%d" % len(writes)
                revision = client.put(key, values[key], lease=1).revision
            writes.append((time.monotonic() - began, revision))
            time.sleep(_WRITE_INTERVAL_SECONDS)
        if lost := [key for key, value in values.items() if not (found := client.get(key)) or found.value != value]:
            raise click.ClickException(f"the restore has lost {len(lost)} writes of leased keys")
    return writes


def _seconds_at_switch(writes: list[tuple[float, int]]) -> float:
    """Return the duration of a client's first write after the revision's jump, or of a longer one next to it."""
    first = max(range(1, len(writes)), key=lambda number: writes[number][1] - writes[number - 1][1])
    return max(seconds for seconds, _ in writes[first - 1 : first + 2])


@click.command()
@click.option("--program", type=click.Choice(BUILDS), default="plain", help="The build to measure.")
@click.option("--keys", type=click.IntRange(3), default=200_000, help="Number of leased keys.")
@click.option("--leases", type=click.IntRange(1), default=200, help="Number of leases that they share.")
@click.option("--members", "size", type=click.IntRange(1), default=3, help="Number of members.")
def main(program: str, keys: int, leases: int, size: int) -> None:
    """Measure the longest wait of a write during a rewind."""
    with tempfile.TemporaryDirectory(prefix="bench-") as root:
        _write_snapshot(file := Path(root, "snapshot.db"), keys, leases)
        tls = make_certificates(Path(root, "tls"))
        with Cluster(Path(root), tls=tls, has_relays=False) as cluster:
            cluster.start_new({f"m{number}": member_command(program) for number in range(1, size + 1)})
            members = list(cluster.members.values())
            restore = [*command(program), "restore", str(file), "--apply", f"--endpoints={members[0].url}"]
            subprocess.run([*restore, *tls.client_flags()], stdout=2, check=True)
            began = time.monotonic()
            with (
                subprocess.Popen([*restore, *tls.client_flags(), "--again"], stdout=2) as rewind,
                ThreadPoolExecutor(len(members)) as pool,
            ):
                shares = (range(start, keys + keys // 10, len(members)) for start in range(len(members)))
                writes = list(pool.map(_write, members, shares, [rewind] * len(members)))
            seconds = time.monotonic() - began
            if rewind.returncode:
                raise click.ClickException("the rewind has failed")
            logs = "".join(member.running.log_since_launch() for member in members)
            switches = re.findall(r'"replaced_revision":\d{3,},"took":"([\d.]+)s"', logs)
            cluster.wait_until_equal()
    rows = [
        ("Duration of the command, s", seconds),
        ("Longest switch of a member, s", max(map(float, switches))),
        ("Writes", sum(map(len, writes))),
        ("Longest write at the switch, s", max(map(_seconds_at_switch, writes))),
        ("Longest write, s", max(seconds for some in writes for seconds, _ in some)),
    ]
    click.echo(table(["Measurement", "Result"], rows))
