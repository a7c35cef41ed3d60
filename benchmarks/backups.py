"""Measure restoring, starting, backing up and verifying a large store, compared with etcd's tools.

    python -m benchmarks.backups [--keys 10000000] [--value-bytes 64]

Each program starts from the same generated snapshot. One client writes a key continuously before and during the backup,
to show the effect on latency.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from benchmarks import report
from benchmarks.costs import forget_peak, peak_mib, resident_mib
from benchmarks.long_work import Asker
from benchmarks.targets import PROGRAMS_OPTION, started
from benchmarks.workloads import ONE
from dualmode.api import etcdserverpb
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.raft import ConfState
from dualmode.storage.bbolt.dump import meta_rows
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.rows import ETCD_BUCKETS, State, revision_row
from tests.interop import processes
from tests.interop.grpc_client import connect
from tests.interop.servers import ETCD

QUIET_SECONDS: Final = 10.0
PUTS_OF_A_REVISION: Final = 100
#: The start-up timeout. It is long because etcd reads all keys when it starts.
START_SECONDS: Final = 600.0
OURS: Final = (sys.executable, "-m", "dualmode")


def run(command: Sequence[str | Path]) -> str:
    """Run a command, and describe its duration, CPU time and peak memory. Raises ClickException if it fails."""
    began = time.monotonic()
    process = subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise click.ClickException(f"{command[0]} exited with {process.returncode}")
    spent = usage.ru_utime + usage.ru_stime
    return f"{time.monotonic() - began:.1f} s, {spent:.1f} s of CPU, {usage.ru_maxrss / 1024:,.0f} MiB"


def make_snapshot(path: Path, keys: int, value_bytes: int) -> None:
    """Write a snapshot with incompressible values and a trailing hash, as `snapshot save` does."""
    noise = hashlib.shake_128(b"backups").digest(2 * value_bytes)
    state = State(revision=1 + keys // PUTS_OF_A_REVISION, applied_index=1, applied_term=1)

    def records(first: int) -> Iterator[tuple[bytes, bytes]]:
        main = 2 + first // PUTS_OF_A_REVISION
        for sub in range(PUTS_OF_A_REVISION):
            key, value = b"backup/%010d" % (first + sub), noise[(first + sub) % value_bytes :][:value_bytes]
            yield revision_row(main, sub)[1:], keyvalue.encode(key, main, main, 1, value, 0)

    with open(path, "w+b") as file:
        writer = Writer(file)
        for name in ETCD_BUCKETS:
            with writer.bucket(name) as bucket:
                if name == b"key":
                    for first in range(0, keys, PUTS_OF_A_REVISION):
                        bucket.put_all(list(records(first)))
                elif name == b"meta":
                    bucket.put_all(list(meta_rows(state, encode_conf_state(ConfState(voters=(1,))), None)))
        writer.finish()
        file.seek(0)
        digest = hashlib.file_digest(file, "sha256").digest()
        file.seek(0, os.SEEK_END)
        file.write(digest)


def restoring(program: str, snapshot: Path, data_dir: Path) -> list[str | Path]:
    """Return the command that restores `snapshot` into `data_dir`."""
    if program in ("dualmode", "compiled"):
        return [*OURS, "snapshot", "restore", snapshot, "--data-dir", data_dir]
    return [tools(program) / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", data_dir]


def backing_up(program: str, endpoint: str, folder: Path) -> dict[str, list[str | Path]]:
    """Return the commands that take and verify a backup, by label. dualmode does both in one command."""
    if program in ("dualmode", "compiled"):
        return {"back up and verify": [*OURS, "backup", "take", folder / "backups", "--endpoints", endpoint]}
    file = folder / "etcd.db"
    save = [tools(program) / "etcdctl", "--endpoints", endpoint, "--command-timeout=600s", "snapshot", "save", file]
    return {"back up": save, "verify": [tools(program) / "etcdutl", "snapshot", "status", file]}


def tools(program: str) -> Path:
    """Return the directory that holds etcdctl and etcdutl."""
    return Path(program).parent if "/" in program else ETCD.parent


def measure(program: str, snapshot: Path, folder: Path) -> dict[str, str]:
    """Restore, start and back up one program. Print each figure and return them all."""
    figures = {}

    def say(what: str, value: str) -> None:
        figures[what] = value
        click.echo(f"| {program} | {what} | {value} |")

    folder.mkdir()
    say("restore", run(restoring(program, snapshot, folder / f"{folder.name}.etcd")))
    began = time.monotonic()
    with started(program, folder.name, ONE, folder) as target:
        pid = target.servers[0].process.pid
        say("start", f"{time.monotonic() - began:.1f} s until healthy, {resident_mib(pid):,.0f} MiB resident")
        with connect(target.servers[0]) as client:

            def put() -> object:
                return client.call("Put", etcdserverpb.PutRequest(key=b"other", value=b"v"), 60)

            with Asker("before", put) as before:
                time.sleep(QUIET_SECONDS)
            (name, command), *others = backing_up(program, target.servers[0].url, folder).items()
            forget_peak(pid)
            with Asker("during", put) as during:
                say(name, run(command))
        for asker in (before, during):
            say("puts, median / p99 / longest", asker.line())
        say("server during the backup", f"{peak_mib(pid):,.0f} MiB at most")
    for name, command in others:
        say(name, run(command))
    return figures


@click.command()
@click.option("--keys", default=10_000_000, show_default=True)
@click.option("--value-bytes", default=64, show_default=True)
@PROGRAMS_OPTION
def main(keys: int, value_bytes: int, programs: tuple[str, ...]) -> None:
    """Measure restore and backup for each program."""
    processes.READY_TIMEOUT_SECONDS = START_SECONDS
    figures = {}
    with tempfile.TemporaryDirectory(prefix="backups-") as scratch:
        snapshot = Path(scratch) / "snapshot.db"
        make_snapshot(snapshot, keys, value_bytes)
        click.echo(f"{keys:,} keys: a snapshot of {snapshot.stat().st_size / 1e9:.2f} GB")
        for program in programs:
            folder = Path(scratch) / Path(program).name
            figures[program] = measure(program, snapshot, folder)
            shutil.rmtree(folder)
    report.keep("-backups", figures)


if __name__ == "__main__":
    main()
