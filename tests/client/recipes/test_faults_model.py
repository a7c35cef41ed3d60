"""A queue, a counter and a lock under seeded faults of members and of worker processes, checked against a model.

The workers, one on each driver, are in `faulty_worker.py`. DUALMODE_RECIPE_SEEDS sets the number of seeds.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

import dualmode
from tests.harness.waiting import eventually

SEEDS = int(os.environ.get("DUALMODE_RECIPE_SEEDS", "2"))
DRIVERS = ("blocking", "on_asyncio", "on_trio")
WORKER_FAULTS = ("kill", "freeze", "partition", "lost-increment", "lost-finish")
MEMBER_FAULTS = ("kill member", "freeze member", "isolate member")
WAIT_SECONDS = 120

pytestmark = [pytest.mark.slow, pytest.mark.full]


class Run:
    """A cluster, its workers, and the items that were put."""

    def __init__(self, cluster: dualmode.Cluster, etcd: dualmode.Client, directory: Path, seed: int, bug: str) -> None:
        self._cluster, self._etcd, self._directory, self._bug = cluster, etcd, directory, bug
        self._rng = random.Random(seed)
        self._queue = etcd.queue("jobs")
        self._workers: dict[str, subprocess.Popen[bytes]] = {}
        #: The name of each item -> True if it was added, False if it was not, and None if that is unknown.
        self._items: dict[str, bool | None] = {}

    def run(self, faults: tuple[str, ...]) -> None:
        try:
            for fault in self._rng.sample(faults, len(faults)):
                self._revive_workers()
                (self._break_member if fault in MEMBER_FAULTS else self._break_worker)(fault)
            self._wait(self._is_idle, "every worker waits for an item")
        finally:
            for worker in self._workers.values():
                worker.kill()
                worker.wait()

    def _revive_workers(self) -> None:
        for driver in DRIVERS:
            if (worker := self._workers.get(driver)) is not None and worker.poll() is None:
                worker.send_signal(signal.SIGCONT)
                continue
            assert worker is None or worker.returncode == -signal.SIGKILL, "a worker has crashed"
            endpoints = self._rng.sample(self._cluster.endpoints, 3)
            arguments = ["tests.client.recipes.faulty_worker", driver, self._bug, self._directory, *endpoints]
            self._workers[driver] = subprocess.Popen([sys.executable, "-m", *arguments], cwd=Path(__file__).parents[3])

    def _put(self, fault: str = "none") -> str:
        name = f"item{len(self._items)}"
        try:
            self._queue.put(f"{name} {fault}", priority=self._rng.randrange(3))
            self._items[name] = True
        except dualmode.EtcdError as error:
            self._items[name] = None if isinstance(error, dualmode.UnknownOutcomeError) else False
        return name

    def _put_several(self) -> None:
        for _ in range(self._rng.randint(5, 15)):
            self._put()

    def _break_worker(self, fault: str) -> None:
        self._put_several()
        name = self._put(fault)
        self._put_several()
        self._wait(lambda: (self._directory / name).exists() or not self._items[name], "a worker has the item")
        self._wait(lambda: not self._queue.count(), "the other workers have emptied the queue")
        (self._directory / f"{name}.healed").touch()

    def _break_member(self, fault: str) -> None:
        cluster = self._cluster
        member = cluster.leader if self._rng.random() < 0.7 else self._rng.choice(cluster.followers)
        self._put_several()
        self._put_several()
        if fault == "isolate member":
            cluster.isolate(member)
        else:
            member.kill() if fault == "kill member" else member.freeze()
        self._put_several()
        self._wait(lambda: not self._queue.count(), "the workers have emptied the queue without the member")
        cluster.heal()
        member.start()

    def _is_idle(self) -> bool:
        """Return whether all workers wait. The key of a frozen or dead one has expired when the queue is empty."""
        self._revive_workers()
        return self._etcd.count("jobs/queue/line/idle/") == len(DRIVERS) and not self._queue.count()

    def _wait(self, condition, description: str) -> None:
        def is_true() -> bool:
            with suppress(dualmode.EtcdError):
                return bool(condition())
            return False

        eventually(is_true, description, WAIT_SECONDS)

    def _results(self, step: str) -> dict[str, str]:
        lines = (line.split() for line in (self._directory / "log").read_text().splitlines())
        return {attempt: result for name, attempt, result in lines if name == step}

    def violations(self) -> set[str]:
        """Compare the store with what the workers were told."""
        etcd, found = self._etcd, set()
        finished = {kv.name.removeprefix("finished/") for kv in etcd.scan("finished/")}
        times = Counter(attempt.partition("/")[0] for attempt in finished)
        if any(was_added and not times[name] for name, was_added in self._items.items()):
            found.add("an item was lost")
        if any(count > 1 for count in times.values()):
            found.add("an item was finished twice")
        if any(self._items[name] is False for name in times):
            found.add("a failed put has added its item")
        if any(result == str(attempt not in finished) for attempt, result in self._results("finish").items()):
            found.add("finish has returned the wrong result")

        additions = list(self._results("add").values())
        values, total = [int(result) for result in additions if result.isdigit()], etcd.counter("counter").get()
        if len(set(values)) < len(values) or not len(values) <= total <= len(values) + additions.count("unknown"):
            found.add("the counter is wrong")

        for write in etcd.scan("written/"):
            holders = etcd.get_prefix("lock/", revision=write.mod_revision, sort_by="create_revision", limit=1)
            if [kv.key for kv in holders] != [write.value]:
                found.add("a stale holder has written")
        print(f"{len(self._items)} items, counter {total}:", *(self._summary(step) for step in ("finish", "write")))
        return found

    def _summary(self, step: str) -> str:
        return f"{step} {dict(Counter(self._results(step).values()))}"


def violations(directory: Path, seed: int, faults: tuple[str, ...], bug: str = "none") -> set[str]:
    with dualmode.Cluster(3) as cluster, cluster.client(timeout=5) as etcd:
        run = Run(cluster, etcd, directory, seed, bug)
        run.run(faults)
        return run.violations()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_recipes_keep_their_promises_under_every_fault(tmp_path: Path, seed: int) -> None:
    assert violations(tmp_path, seed, WORKER_FAULTS + MEMBER_FAULTS) == set()


@pytest.mark.parametrize(
    ("bug", "fault", "violation"),
    [
        ("taking-removes-the-item", "kill", "an item was lost"),
        ("finishing-checks-nothing", "freeze", "an item was finished twice"),
        ("commits-are-repeated", "lost-increment", "the counter is wrong"),
        ("fence-checks-nothing", "partition", "a stale holder has written"),
    ],
)
def test_the_model_finds_a_planted_bug(tmp_path: Path, bug: str, fault: str, violation: str) -> None:
    assert violation in violations(tmp_path, 0, (fault,), bug)
