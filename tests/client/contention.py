"""Processes contend for a lock, an election and a semaphore while faults are injected, and the history is checked.

    python -m tests.client.contention --processes 20 --seconds 600

The three members use mutual TLS and authentication. The processes are spread over the three drivers. A process has two
workers that share a lock object. They use it in `with` blocks, or pass handles between pool jobs, tasks or threads.
Faults kill, freeze or partition a process, delete a holder's key, revoke its lease, and kill or isolate a member. A
holder keeps attempting fenced writes after it has lost its claim. Once the other worker has acquired the object, it
writes again and releases. Released handles are used and released again too. The run fails if:

- a fenced write succeeded although its author was not a holder at that revision;
- `is_held` was true after the holder's lease had expired, or more than one TTL after its key was deleted;
- a key disappeared although its holder had neither lost nor released it;
- a key still existed after its release had returned, or 10 TTLs after its release had failed;
- `on_lost` was not called within one TTL of a loss, plus an allowance for scheduling;
- a watch on any driver missed or repeated an event.
"""

from __future__ import annotations

import argparse
import json
import math
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import dualmode
from tests.client.authentication import enable_authentication
from tests.client.contender import LIMITS, TTL_SECONDS
from tests.client.programs import OpenClient, blocking, on_asyncio, on_trio
from tests.client.relay import Relay
from tests.interop.servers import make_certificates

FAULTS = ("delete", "kill", "partition", "revoke", "kill member", "freeze", "isolate member")
_END = "end"
#: How long a lease may outlast a failed release. Each election extends it.
_EXPIRY_SECONDS = 10 * TTL_SECONDS


@dataclass
class Hold:
    """What a process reported about one acquisition. Times are those of `time.monotonic`, which processes share."""

    process: int
    last_held_at: float = 0.0
    lost_at: float = math.inf
    released_at: float = math.inf
    #: When a read after a successful release still found the key.
    kept_at: float = math.inf


@dataclass
class History:
    """Everything that was observed during a run."""

    #: Each change in the cluster, and when a watch received it.
    events: list[tuple[dualmode.Event, float]] = field(default_factory=list)
    holds: dict[str, Hold] = field(default_factory=dict)
    #: Keys that a fault deleted or may have deleted.
    deleted: set[str] = field(default_factory=set)
    #: Process id -> the periods in which it could not run.
    stopped: dict[int, list[tuple[float, float]]] = field(default_factory=dict)


def check(history: History, allowance_seconds: float) -> tuple[list[str], Counter[str], float]:
    """Return the violations in a history, counts of what was checked, and the longest delay of a loss report."""
    violations, counts, longest_seconds = [], Counter[str](), 0.0
    queues: dict[str, list[str]] = {name: [] for name in LIMITS}
    for event, seen_at in history.events:
        directory, _, rest = event.name.partition("/")
        if directory == "writes":
            counts["fenced writes"] += 1
            if event.text not in queues[rest][: LIMITS[rest]]:
                violations.append(f"{event.text} wrote at revision {event.revision} without being a holder")
        elif directory in queues and not event.is_delete:
            queues[directory].append(event.name)
        elif directory in queues:
            queues[directory].remove(event.name)
            if (hold := history.holds.get(event.name)) is None:
                continue
            counts["holds"] += 1
            if hold.last_held_at > seen_at + (TTL_SECONDS if event.name in history.deleted else 0):
                violations.append(f"{event.name} was held {hold.last_held_at - seen_at:.2f} s after its deletion")
            stops = history.stopped.get(hold.process, ())
            was_stopped = any(seen_at < end and start < hold.released_at + TTL_SECONDS for start, end in stops)
            is_explained = event.name in history.deleted or hold.lost_at < math.inf or was_stopped
            if seen_at < hold.released_at < math.inf and not is_explained:
                violations.append(f"{event.name} was freed by another holder's release")
            since = seen_at
            for started_at, resumed_at in stops:
                if started_at < since + TTL_SECONDS + allowance_seconds and started_at < hold.lost_at:
                    since = max(since, resumed_at)  # a stopped process cannot be notified
            delay_seconds = min(hold.lost_at, hold.released_at) - since if since < math.inf else 0.0
            if delay_seconds > TTL_SECONDS + allowance_seconds:
                violations.append(f"the loss of {event.name} was reported after {delay_seconds:.2f} s")
            if hold.lost_at < math.inf:
                counts["reported losses"] += 1
                longest_seconds = max(longest_seconds, delay_seconds)
    deleted_at = {event.name: seen_at for event, seen_at in history.events if event.is_delete}
    for key, hold in history.holds.items():
        if hold.kept_at < math.inf or deleted_at.get(key, history.events[-1][1]) > hold.released_at + _EXPIRY_SECONDS:
            violations.append(f"{key} stayed held after its release")
    return violations, counts, longest_seconds


class Run:
    """The contending processes, their relays to the members, and the faults."""

    def __init__(self, cluster: dualmode.Cluster, options: dict[str, Any], directory: Path, stack: ExitStack) -> None:
        self.history = History()
        self._cluster = cluster
        self._options = options
        self._log = directory / "holds.log"
        self._log.touch()
        self._stack = stack
        self._admin = stack.enter_context(dualmode.Client(*cluster.endpoints, **options))
        self._processes: list[subprocess.Popen[bytes]] = []
        self._relays: list[list[Relay]] = []
        stack.callback(self.stop)

    def start(self, count: int) -> None:
        for number in range(count):
            endpoints = random.sample(self._cluster.endpoints, 3)
            self._relays.append([self._stack.enter_context(Relay(url)) for url in endpoints])
            self._processes.append(self._spawn(number))

    def _spawn(self, number: int) -> subprocess.Popen[bytes]:
        endpoints = ",".join(relay.url for relay in self._relays[number])
        arguments = (str(number), endpoints, json.dumps(self._options), str(self._log))
        return subprocess.Popen([sys.executable, "-m", "tests.client.contender", *arguments], stdin=subprocess.PIPE)

    def _kill(self, process: subprocess.Popen[bytes]) -> None:
        assert process.poll() is None, "a contender has crashed"
        self.history.stopped.setdefault(process.pid, []).append((time.monotonic(), math.inf))
        process.kill()
        process.communicate()

    def stop(self) -> None:
        while self._processes:
            self._kill(self._processes.pop())

    def reports(self) -> Iterator[tuple[str, str, int, float]]:
        """Yield (what happened, key, process id, time) for each complete line of the contenders' log."""
        for line in self._log.read_text().split("\n")[:-1]:
            action, key, pid, timestamp = line.split()
            yield action, key, int(pid), float(timestamp)

    def overlap_count(self) -> int:
        """Return how often a former holder attempted a write after the other worker had acquired the same object."""
        return sum(action == "overlapped" for action, *_ in self.reports())

    def holder(self) -> tuple[str, int] | None:
        """Return the key and the number of a process that believes that it holds something."""
        numbers = {process.pid: number for number, process in enumerate(self._processes)}
        latest = {key: (action, pid) for action, key, pid, _ in self.reports() if pid in numbers}
        holders = [(key, numbers[pid]) for key, (action, pid) in latest.items() if action == "held"]
        return random.choice(holders) if holders else None

    def inject(self, fault: str, key: str, number: int) -> None:
        """Inject a fault into the holder of `key` or into a member, and undo it."""
        process, cluster = self._processes[number], self._cluster
        if fault in ("delete", "revoke"):
            self.history.deleted.add(key)
            with suppress(dualmode.EtcdError):
                if fault == "delete":
                    self._admin.delete(key)
                else:
                    self._admin.revoke_lease(int(key.rpartition("/")[2], 16))
        elif fault == "kill":
            self._kill(process)
            self._processes[number] = self._spawn(number)
        elif fault == "freeze":
            started_at = time.monotonic()
            process.send_signal(signal.SIGSTOP)
            time.sleep(TTL_SECONDS + 1)
            process.send_signal(signal.SIGCONT)
            self.history.stopped.setdefault(process.pid, []).append((started_at, time.monotonic()))
        elif fault == "partition":
            for is_partitioned in (True, False):
                for relay in self._relays[number]:
                    relay.is_partitioned = is_partitioned
                time.sleep(is_partitioned * (TTL_SECONDS + 1))
        else:
            member = random.choice(cluster.members)
            member.kill() if fault == "kill member" else cluster.isolate(member)
            time.sleep(TTL_SECONDS)
            cluster.heal()
            member.start()


async def _record(endpoints: list[str], options: dict[str, Any], events: list[Any], open_client: OpenClient) -> None:
    async with open_client(*endpoints, **options) as client:
        async for event in client.watch("", prefix=True, from_revision=1):
            events.append((event, time.monotonic()))
            if event.name == _END:
                return


def run(processes: int, seconds: float, faults: tuple[str, ...] = FAULTS, allowance_seconds: float = 0.5) -> bool:
    """Run the campaign, inject each fault at least once, print a report, and return whether it passed."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster, options = _secure_cluster(directory, stack)
        campaign = Run(cluster, options, directory, stack)
        views: dict[Callable[..., None], list[Any]] = {blocking: [], on_asyncio: [], on_trio: []}
        watchers = [
            threading.Thread(target=driver, args=(partial(_record, cluster.endpoints, options, events),), daemon=True)
            for driver, events in views.items()
        ]
        for watcher in watchers:
            watcher.start()
        campaign.start(processes)
        injected, deadline = Counter[str](), time.monotonic() + seconds
        while time.monotonic() < deadline or injected.total() < len(faults) or not campaign.overlap_count():
            assert time.monotonic() < deadline + 300, "no process acquires anything"
            if (holder := campaign.holder()) is not None:
                fault = faults[injected.total() % len(faults)]
                campaign.inject(fault, *holder)
                injected[fault] += 1
            time.sleep(1)
        time.sleep(TTL_SECONDS + min(allowance_seconds, 1))  # lets the last loss be reported
        campaign.stop()
        with dualmode.Client(*cluster.endpoints, **options | {"timeout": 60}) as client:
            last_revision = client.put(_END, "").revision
        for watcher in watchers:
            watcher.join(120)
        history = campaign.history
        fields = {"held": "last_held_at", "lost": "lost_at", "released": "released_at", "kept": "kept_at"}
        for action, key, pid, timestamp in campaign.reports():
            if action in fields:
                setattr(history.holds.setdefault(key, Hold(pid)), fields[action], timestamp)
        overlap_count = campaign.overlap_count()
        freed_count = sum(action == "freed" for action, *_ in campaign.reports())
    # The earliest sighting of an event is the tightest bound on when it happened.
    history.events = [
        min(sightings, key=lambda sighting: sighting[1]) for sightings in zip(*views.values(), strict=False)
    ]
    violations, counts, longest_seconds = check(history, allowance_seconds)
    expected = [event for event, _ in views[blocking]]
    revisions = sorted({event.revision for event in expected})
    is_complete = revisions == list(range(2, last_revision + 1)) and len(set(expected)) == len(expected)
    if not is_complete or any([event for event, _ in events] != expected for events in views.values()):
        violations.append("a watch missed or repeated an event")
    if not (counts["fenced writes"] and counts["reported losses"]):
        violations.append("the run had no fenced write or no loss to check")
    print(f"faults: {dict(injected)}\nchecked: {dict(counts)}, {len(expected)} events on each of 3 watches")
    print(f"releases after which a read found the key gone: {freed_count}")
    print(f"writes and releases after a successor had acquired the same object: {overlap_count}")
    print(f"longest delay of a loss report: {longest_seconds:.2f} s with a TTL of {TTL_SECONDS} s")
    print("\n".join(violations) or "no violations")
    return not violations


def _secure_cluster(directory: Path, stack: ExitStack) -> tuple[dualmode.Cluster, dict[str, Any]]:
    """Start three members with mutual TLS and authentication, and return them with a client's arguments."""
    files = make_certificates(directory / "certificates")
    cluster = dualmode.Cluster(
        cert_file=str(files.peer_certificate),
        key_file=str(files.peer_key),
        trusted_ca_file=str(files.authority),
        client_cert_auth=True,
        peer_cert_file=str(files.peer_certificate),
        peer_key_file=str(files.peer_key),
        peer_trusted_ca_file=str(files.authority),
        peer_client_cert_auth=True,
        bcrypt_cost=4,
    )
    stack.enter_context(cluster)
    options = {"ca_file": str(files.authority), "cert_file": str(files.nameless), "key_file": str(files.nameless_key)}
    with dualmode.Client(*cluster.endpoints, timeout=60, **options) as client:
        enable_authentication(client, "secret")
    return cluster, options | {"user": "root", "password": "secret"}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--processes", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=600)
    arguments = parser.parse_args()
    sys.exit(not run(arguments.processes, arguments.seconds))
