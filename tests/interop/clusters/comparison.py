"""Compare etcd, a manual cluster and an unattended one after restarts and changes to a volume.

A cell has the seconds from the last start until a write through the restarted member m1 succeeds, or says why none
does. No operator intervenes. Use a quiet machine, since a slow start looks like a wait.
"""

from __future__ import annotations

import argparse
import base64
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import httpx

from tests.interop.clusters.cluster import Cluster, eventually

KINDS = ("etcd", "manual", "unattended")
#: How long a machine has been down before the next event, and how long a write is retried.
DOWN_SECONDS = 10.0
PATIENCE_SECONDS = 45.0


class Trial:
    """Three members of one kind, which are always started with the same command."""

    def __init__(self, cluster: Cluster, kind: str, etcd: str) -> None:
        self._cluster, self._kind = cluster, kind
        self.members = [cluster.prepare(f"m{n}", etcd if kind == "etcd" else "dualmode") for n in range(3)]
        hosts = ",".join(f"127.0.0.1:{member.listen_port}" for member in self.members)
        for member in self.members if kind == "unattended" else ():
            member.flags = (f"--cluster-hosts={hosts}", "--cluster-size=3", "--cluster-allow-insecure-peers")
        self._written: list[str] = []
        self._copy = cluster.directory / "copy"

    def start(self, *numbers: int) -> None:
        listed = None if self._kind == "unattended" else self._cluster.initial_cluster()
        for number in numbers:
            self._cluster.launch(self.members[number], listed, "new")

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            self._cluster.kill(f"m{number}")

    def write(self, *numbers: int) -> None:
        """Write a key through each of these members, which must not be lost."""
        for number in numbers:
            key = f"key {len(self._written)}"
            eventually(lambda: "header" in self._call(number, "put", key), f"m{number} serves", 60)  # noqa: B023
            self._written.append(key)

    def copy_volume(self, number: int) -> None:
        with self._cluster.paused(f"m{number}"):
            shutil.copytree(self.members[number].directory, self._copy)

    def replace_volume(self) -> None:
        """Give the stopped m1 the copied volume, or none if none was copied."""
        shutil.rmtree(self.members[1].directory)
        if self._copy.exists():
            self._copy.rename(self.members[1].directory)

    def outcome(self) -> str:
        """Return the cell of the table, measured from now."""
        began = time.monotonic()
        while "header" not in self._call(1, "put", "probe"):
            if not self.members[1].running.is_alive:
                return "Exits"
            if time.monotonic() - began > PATIENCE_SECONDS:
                return "Waits"
            time.sleep(0.05)
        seconds = f"{time.monotonic() - began:.1f} s"
        responses = [eventually(lambda: self._call(1, "range", key), "a read") for key in self._written]  # noqa: B023
        return seconds if all("kvs" in response for response in responses) else f"{seconds}, loses writes"

    def _call(self, number: int, method: str, key: str) -> dict:
        with suppress(httpx.HTTPError):
            request = {"key": base64.b64encode(key.encode()).decode()}
            response = self._cluster.http.post(f"{self.members[number].url}/v3/kv/{method}", json=request, timeout=1)
            if response.status_code == 200:
                return response.json()
        return {}


def restart(trial: Trial, *numbers: int, down: tuple[int, ...] = (), down_seconds: float = 0.0) -> None:
    trial.kill(*down)
    time.sleep(down_seconds)
    trial.kill(*numbers)
    trial.start(*numbers)


def replace_volume(trial: Trial, copied: int | None) -> None:
    if copied is not None:
        trial.copy_volume(copied)
    trial.write(0, 1, 2)
    trial.kill(1)
    trial.replace_volume()
    trial.start(1)


def roll_back_the_only_witness(trial: Trial) -> None:
    trial.copy_volume(1)
    trial.kill(0)
    trial.write(1, 2)
    trial.kill(1, 2)
    trial.replace_volume()
    trial.start(0, 1)


ROWS: dict[str, Callable[[Trial], None]] = {
    "All restart": lambda trial: restart(trial, 0, 1, 2),
    "One is down, and one restarts": lambda trial: restart(trial, 1, down=(2,), down_seconds=DOWN_SECONDS),
    "One is down, and both restart": lambda trial: restart(trial, 0, 1, down=(2,), down_seconds=DOWN_SECONDS),
    "All stop together, and two return": lambda trial: restart(trial, 0, 1, down=(2,)),
    "A volume is deleted": lambda trial: replace_volume(trial, None),
    "A volume is rolled back": lambda trial: replace_volume(trial, 1),
    "A volume is a copy of another member's": lambda trial: replace_volume(trial, 0),
    "A volume is rolled back, and the other member with its last writes is down": roll_back_the_only_witness,
}


def measure(row: str, kind: str, etcd: str) -> str:
    """Run one row on a new cluster of `kind`, and return its cell."""
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), has_relays=False) as cluster:
        trial = Trial(cluster, kind, etcd)
        trial.start(0, 1, 2)
        trial.write(0, 1, 2)
        if kind == "unattended":
            eventually(lambda: not any(member["isLearner"] for member in cluster.list()), "all members are voters")
        ROWS[row](trial)
        return trial.outcome()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help="run only the rows whose name contains one of these")
    parser.add_argument("--kind", action="append", choices=KINDS, help="run only this column; may be repeated")
    parser.add_argument(
        "--etcd", default="etcd", metavar="PATH", help="the etcd executable (default: the tests' 3.5.1)"
    )
    arguments = parser.parse_args()
    kinds = arguments.kind or KINDS
    print(f"| Event | {' | '.join(kinds)} |\n|{' --- |' * (len(kinds) + 1)}")
    for row in ROWS:
        if not arguments.parts or any(part in row for part in arguments.parts):
            print(f"| {row} | {' | '.join(measure(row, kind, arguments.etcd) for kind in kinds)} |", flush=True)


if __name__ == "__main__":
    main()
