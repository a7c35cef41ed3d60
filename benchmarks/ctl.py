"""The CPU time of whole `dualmode ctl` processes, on small and large inputs, compared with etcdctl."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

import click

import dualmode
from benchmarks.options import ONLY_OPTION, REPETITIONS_OPTION, selected
from benchmarks.tables import table
from tests.harness.servers import DUALMODE, ETCDCTL, start_dualmode, start_member

_VALUE_BYTES: Final = 1024
_TIMEOUT_SECONDS: Final = 3600
#: Runs a command and prints its cost. A child inherits the peak memory of its parent, so that must be small.
_MEASURE: Final = """
import os, sys, time
began = time.monotonic()
pid = os.posix_spawnp(sys.argv[1], sys.argv[1:], os.environ, file_actions=[(os.POSIX_SPAWN_OPEN, 1, os.devnull, 1, 0)])
_, status, usage = os.wait4(pid, 0)
print(status, usage.ru_utime + usage.ru_stime, time.monotonic() - began, usage.ru_maxrss / 1024)
"""


class Case(NamedTuple):
    """A command line, in which {revision} is a new revision each time and {files} a directory."""

    line: str
    stdin: str = ""
    status: int = 0


class Cost(NamedTuple):
    """The resources that one process has used."""

    cpu_seconds: float
    seconds: float
    peak_mib: float


#: The prefix all/ has --keys keys of 1 KiB, of which a tenth are under all/0/.
CASES: Final = {
    "version": Case("version"),
    "get": Case("get small"),
    "get -w json": Case("get small -w json"),
    "put": Case("put small value"),
    "put, 1 MB": Case("put large", "x" * 1_000_000),
    "del": Case("del missing"),
    "txn": Case("txn", 'version("small") > "0"\n\nput small value\n\n\n'),
    "watch, one event": Case("watch all/0/0 --rev 1 -- false", status=1),
    "lease grant": Case("lease grant 600"),
    "lease list": Case("lease list"),
    "lock": Case("lock name true"),
    "member list": Case("member list"),
    "endpoint health": Case("endpoint health"),
    "endpoint status": Case("endpoint status"),
    "alarm list": Case("alarm list"),
    "user list": Case("user list"),
    "role add": Case("role add role-{revision}"),
    "auth status": Case("auth status"),
    "diagnose": Case("diagnose"),
    "endpoint hashkv": Case("endpoint hashkv"),
    "get, all keys": Case("get all/ --prefix"),
    "get --keys-only, all keys": Case("get all/ --prefix --keys-only"),
    "get -w json, all keys": Case("get all/ --prefix -w json"),
    "get -w fields, a tenth": Case("get all/0/ --prefix -w fields"),
    "get --hex, a tenth": Case("get all/0/ --prefix --hex"),
    "snapshot save": Case("snapshot save {files}/snapshot.db"),
    "snapshot status": Case("snapshot status {files}/snapshot.db"),
    "du, all keys": Case("du all/"),
    "changes, all keys": Case("changes all/ --prefix"),
    "undo preview, all keys": Case("undo all/ --prefix --rev 1"),
    "export, a tenth": Case("export all/0/"),
    "export, all keys": Case("export all/"),
    "import, a tenth": Case("import {files}/tenth.json --dest-prefix {revision}/"),
    "import, all keys": Case("import {files}/all.json --dest-prefix {revision}/"),
    "compaction": Case("compaction {revision}"),
    "defrag": Case("defrag"),
}


def _fill(client: dualmode.Client, keys: int) -> None:
    """Write values that are alternately text and binary."""
    rng = Random(1)
    for start in range(0, keys, 100):
        puts = [
            dualmode.Put(
                f"all/{10 * number // keys}/{number}",
                rng.randbytes(_VALUE_BYTES) if number % 2 else rng.randbytes(_VALUE_BYTES // 2).hex(),
            )
            for number in range(start, min(keys, start + 100))
        ]
        client.transact(then=puts)


def _has_command(program: list[str], case: Case, environment: dict[str, str]) -> bool:
    listed = subprocess.run([*program, "--help"], env=environment, capture_output=True, text=True, check=True).stdout
    return any(line.split()[:1] == case.line.split()[:1] for line in listed.splitlines())


def _measure(command: list[str], case: Case, environment: dict[str, str]) -> Cost:
    """Run a command once. Raises ClickException if it fails."""
    result = subprocess.run(
        [sys.executable, "-S", "-c", _MEASURE, *command],
        input=case.stdin,
        env=environment,
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_SECONDS,
        check=True,
    )
    status, *figures = result.stdout.split()
    if os.waitstatus_to_exitcode(int(status)) != case.status:
        raise click.ClickException(f"{shlex.join(command)} failed: {result.stderr}")
    return Cost(*map(float, figures))


def _cell(costs: list[Cost]) -> str:
    if not costs:
        return ""
    cpu_seconds, seconds, peak_mib = map(median, zip(*costs, strict=True))
    return f"{1000 * cpu_seconds:,.0f} / {1000 * seconds:,.0f} / {peak_mib:,.0f}"


@click.command()
@click.option(
    "--etcdctl", metavar="PATH", default=str(ETCDCTL), show_default="3.5.1", help="The etcdctl to compare with."
)
@click.option("--before", metavar="PATH", help="Another `dualmode` program to compare with, such as the last release.")
@click.option("--etcd", metavar="PATH", help="Use this etcd as the server, instead of dualmode.")
@click.option("--keys", type=click.IntRange(10), default=100_000, help="Keys of 1 KiB in the large inputs.")
@REPETITIONS_OPTION
@ONLY_OPTION
def main(
    etcdctl: str, before: str | None, etcd: str | None, keys: int, repetitions: int, only: tuple[str, ...]
) -> None:
    """Measure the CPU time, duration and peak memory of commands, each as a whole process."""
    names = selected(list(CASES), only)
    programs = {"etcdctl": [etcdctl], **({"Before": [before, "ctl"]} if before else {}), "dualmode": [*DUALMODE, "ctl"]}
    rows = []
    with tempfile.TemporaryDirectory() as files:
        server = start_member((etcd,), "etcd", Path(files)) if etcd else start_dualmode(Path(files))
        with server, dualmode.Client(server.url, timeout=_TIMEOUT_SECONDS) as client:
            _fill(client, keys)
            environment = os.environ | {"ETCDCTL_ENDPOINTS": server.url, "ETCDCTL_COMMAND_TIMEOUT": "10m"}
            environment.pop("PYTHONDONTWRITEBYTECODE", None)  # An installed package has its bytecode.
            for file, prefix in (("tenth", "all/0/"), ("all", "all/")):
                export = [*DUALMODE, "ctl", "export", prefix, f"--output={files}/{file}.json"]
                subprocess.run(export, env=environment, check=True, capture_output=True)
            if "snapshot status" in names:
                save = [*DUALMODE, "ctl", "snapshot", "save", f"{files}/snapshot.db"]
                subprocess.run(save, env=environment, check=True, capture_output=True)
            for name in names:
                case = CASES[name]
                costs: dict[str, list[Cost]] = {label: [] for label in programs}
                for label in [
                    label for label in programs if _has_command(programs[label], case, environment)
                ] * repetitions:
                    revision = client.put("small", "value").revision
                    words = [word.format(revision=revision, files=files) for word in case.line.split()]
                    costs[label].append(_measure([*programs[label], *words], case, environment))
                rows.append([name, *map(_cell, costs.values())])
    print(table(["CPU ms / elapsed ms / peak MiB", *programs], rows))
