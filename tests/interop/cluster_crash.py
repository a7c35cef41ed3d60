"""Kill members under load while a cluster grows from one member to three, and check that no write is lost.

Run it with `python -m tests.interop.cluster_crash --kills 1000`. Every start uses a random `--snapshot-count` between
50 and 5,000. Each round sends SIGKILL to one member or to all, and then checks that:

    - every member starts again, and one that starts without the others does not become the leader;
    - every member has each acknowledged put at its acknowledged revision, and no deleted key;
    - all members agree on the unacknowledged writes and have the same hash.
"""

from __future__ import annotations

import random
import sys
import tempfile
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import grpc

from tests.formats.facts import MemberConnection
from tests.interop.clusters import cluster as clusters
from tests.interop.forked import ForkedProcess
from tests.interop.processes import free_port, is_http_ok

WRITERS: Final = 3
SNAPSHOT_COUNTS: Final = (50, 5000)
LOAD_SECONDS: Final = (0.02, 0.4)
#: The pause between a client's writes, which keeps the members busy without saturating the machine.
PAUSE_SECONDS: Final = 0.002
#: The timeout is far longer than a start, an election or a membership change takes on an idle machine.
eventually = partial(clusters.eventually, timeout_seconds=120.0)
NAMES: Final = ("m0", "m1", "m2")


@dataclass
class Ledger:
    """The record of one client's writes. The client's thread owns it while it runs."""

    prefix: bytes
    next_number: int = 1
    #: The revisions of acknowledged puts, by key number.
    kept: dict[int, int] = field(default_factory=dict)
    #: Keys with a request that got no response. It may still be applied much later, so their state is unknown.
    unsure: set[int] = field(default_factory=set)
    acknowledged: int = 0

    def key(self, number: int) -> bytes:
        return self.prefix + b"%08d" % number


class Member:
    """One member, across its restarts."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.data_dir = directory / name
        self.log = directory / f"{name}.log"
        self.port = free_port()
        self.peer_url = f"http://127.0.0.1:{free_port()}"
        self._process: ForkedProcess | None = None
        self._log_began = 0

    @property
    def target(self) -> str:
        return f"127.0.0.1:{self.port}"

    def start(self, snapshot_count: int, initial_cluster: str = "") -> None:
        """Start the member without waiting until it serves."""
        self._log_began = self.log.stat().st_size if self.log.exists() else 0
        url = f"http://{self.target}"
        arguments = ["member", f"--name={self.name}", f"--data-dir={self.data_dir}", f"--listen-client-urls={url}"]
        arguments += [f"--advertise-client-urls={url}", f"--listen-peer-urls={self.peer_url}"]
        arguments += [f"--initial-advertise-peer-urls={self.peer_url}", f"--snapshot-count={snapshot_count}"]
        arguments += [f"--initial-cluster={initial_cluster or f'{self.name}={self.peer_url}'}"]
        arguments += [f"--initial-cluster-state={'existing' if initial_cluster else 'new'}"]
        arguments += ["--heartbeat-interval=50", "--election-timeout=500", "--snapshot-catchup-entries=100"]
        self._process = ForkedProcess(arguments, self.log)

    @property
    def is_alive(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def text(self) -> str:
        """Return what the member has logged since its last start."""
        with self.log.open("rb") as file:
            file.seek(self._log_began)
            return file.read().decode(errors="replace")

    def serves(self) -> bool:
        """Return whether the member serves clients. Raises AssertionError if it has exited."""
        if is_http_ok("127.0.0.1", self.port, "/version"):
            return True
        assert self.is_alive, f"{self.name} does not start: ...{self.text()[-1500:]}"
        return False

    def kill(self) -> None:
        """Kill the member and wait until it has exited."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()


class Client(threading.Thread):
    """A thread that writes to randomly chosen members until it is stopped."""

    def __init__(self, targets: list[str], ledger: Ledger, seed: int) -> None:
        super().__init__(daemon=True)
        self._targets = targets
        self._ledger = ledger
        self._draw = random.Random(seed)
        self.is_over = threading.Event()

    def run(self) -> None:
        while not self.is_over.is_set():
            with MemberConnection(self._draw.choice(self._targets), timeout_seconds=2.0) as connection:
                try:
                    while not self.is_over.wait(PAUSE_SECONDS):
                        self._write(connection)
                except grpc.RpcError:
                    self.is_over.wait(0.02)

    def _write(self, connection: MemberConnection) -> None:
        ledger = self._ledger
        if len(ledger.kept) > 50 and self._draw.random() < 0.3:
            number = self._draw.choice(list(ledger.kept))
            del ledger.kept[number]
            ledger.unsure.add(number)
            connection.call("KV", "DeleteRange", key=ledger.key(number))
        else:
            number = ledger.next_number
            ledger.next_number += 1
            ledger.unsure.add(number)
            value = b"x" * self._draw.choice((1, 100, 2000))
            ledger.kept[number] = connection.call("KV", "Put", key=ledger.key(number), value=value).header.revision
        ledger.unsure.discard(number)
        ledger.acknowledged += 1


class Crashes:
    """One cluster under test, starting with a single member. `counts` tallies what was done to it."""

    def __init__(self, directory: Path, seed: int, counts: Counter[str]) -> None:
        self._draw = random.Random(seed)
        self._made = [Member(name, directory) for name in NAMES]
        self.members = self._made[:1]
        self._ledgers = [Ledger(b"%d/" % number) for number in range(WRITERS)]
        self.counts = counts
        self.members[0].start(self._snapshot_count())
        self._wait_until_all_serve()

    def _snapshot_count(self) -> int:
        return self._draw.choice((SNAPSHOT_COUNTS[0], 200, 1000, SNAPSHOT_COUNTS[1]))

    def _wait_until_all_serve(self) -> None:
        for member in self.members:
            eventually(member.serves, f"{member.name} serves")

    def round(self) -> None:
        """Apply load, kill members, restart them and check the data."""
        targets = [member.target for member in self.members]
        clients = [Client(targets, ledger, self._draw.getrandbits(32)) for ledger in self._ledgers]
        for client in clients:
            client.start()
        time.sleep(self._draw.uniform(*LOAD_SECONDS))  # the duration of the load, not a wait for a condition
        victims = self._draw.sample(self.members, self._draw.choice((1, 1, 1, len(self.members))))
        for victim in victims:
            victim.kill()
            self.counts["kills"] += 1
        if len(victims) == 3 and self._draw.random() < 0.5:
            self._start_alone(victims.pop())
        for victim in victims:
            victim.start(self._snapshot_count())
        self._wait_until_all_serve()
        for client in clients:
            client.is_over.set()
        for client in clients:
            client.join()
        self.check()

    def _start_alone(self, member: Member) -> None:
        """Start `member` while the others are down, and check that it campaigns but never becomes the leader."""
        member.start(self._snapshot_count())

        def has_tried() -> bool:
            text = member.text()
            assert "became leader" not in text, f"{member.name} became the leader without a quorum"
            return text.count("is starting a new election") > 1 or not member.is_alive

        eventually(has_tried, f"{member.name} starts an election")
        self.counts["starts without a quorum"] += 1

    def grow(self) -> None:
        """Add a member as a learner and promote it."""
        member = self._made[len(self.members)]
        with MemberConnection(self.members[0].target) as connection:
            added = partial(
                _done, connection, "MemberAdd", "already exists", peerURLs=[member.peer_url], isLearner=True
            )
            eventually(added, f"{member.name} is added")
            initial = ",".join(f"{one.name}={one.peer_url}" for one in [*self.members, member])
            member.start(self._snapshot_count(), initial)
            eventually(member.serves, f"{member.name} serves")
            listed = connection.call("Cluster", "MemberList").members
            learner = next(one.ID for one in listed if member.peer_url in one.peerURLs)
            promoted = partial(_done, connection, "MemberPromote", "can only promote a learner member", ID=learner)
            eventually(promoted, f"{member.name} is promoted")
        self.members.append(member)
        self.counts["members added"] += 1

    # --- Checks --------------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise AssertionError if the members differ or an acknowledged write is missing."""
        with MemberConnection(self.members[0].target) as connection:
            revision = eventually(lambda: _revision(connection), "the cluster responds")
        found: dict[str, Any] = {}
        for member in self.members:
            with MemberConnection(member.target) as connection:
                found[member.name] = eventually(
                    lambda connection=connection: _state(connection, revision), "a member catches up"
                )
        first, *others = found.values()
        assert all(other == first for other in others), f"members differ: {[one[0] for one in found.values()]}"
        for ledger in self._ledgers:
            self._compare(ledger, first[1])

    def _compare(self, ledger: Ledger, rows: dict[bytes, int]) -> None:
        length = len(ledger.prefix)
        there = {int(key[length:]): at for key, at in rows.items() if key.startswith(ledger.prefix)}
        lost = {number: at for number, at in ledger.kept.items() if there.get(number) != at}
        assert not lost, f"acknowledged and lost, or at another revision: {dict(sorted(lost.items())[:5])}"
        risen = there.keys() - ledger.kept.keys() - ledger.unsure
        assert not risen, f"deleted keys have reappeared: {sorted(risen)[:5]}"
        self.counts["writes acknowledged"] += ledger.acknowledged
        ledger.acknowledged = 0

    def stop(self) -> None:
        for member in self.members:
            if member.is_alive:
                member.kill()


def _done(connection: MemberConnection, change: str, done_before: str, **fields: Any) -> bool:
    """Request a membership change and return whether it has been made.

    The error `done_before` means that an earlier attempt succeeded but its response was lost.
    """
    try:
        connection.call("Cluster", change, **fields)
    except grpc.RpcError as error:
        return str(error.details()).endswith(done_before)
    return True


def _revision(connection: MemberConnection) -> int:
    """Return the revision from a linearizable read, or 0 if the read fails."""
    try:
        return int(connection.call("KV", "Range", key=b"x").header.revision)
    except grpc.RpcError:
        return 0


def _state(connection: MemberConnection, revision: int) -> tuple[int, dict[bytes, int]] | None:
    """Return the member's hash and its keys' mod revisions at `revision`, or None if it has not caught up."""
    try:
        rows = connection.call(
            "KV", "Range", key=b"\0", range_end=b"\0", revision=revision, serializable=True, keys_only=True
        )
        answer = connection.call("Maintenance", "HashKV", revision=revision)
    except grpc.RpcError:
        return None
    return answer.hash, {kv.key: kv.mod_revision for kv in rows.kvs}


def run(kills: int, seed: int, kills_per_cluster: int = 60, report: Any = lambda text: None) -> Counter[str]:
    """Run one cluster after another until at least `kills` members were killed. Raises AssertionError."""
    counts: Counter[str] = Counter()
    while counts["kills"] < kills:
        with tempfile.TemporaryDirectory(prefix="crashes-") as directory:
            until = min(kills, counts["kills"] + kills_per_cluster)
            cluster = Crashes(Path(directory), seed + counts["clusters"], counts)
            try:
                for _ in NAMES[1:]:
                    cluster.round()
                    cluster.grow()
                while counts["kills"] < until:
                    cluster.round()
            finally:
                cluster.stop()
        counts["clusters"] += 1
        report(", ".join(f"{count} {name}" for name, count in counts.items()))
    return counts


@click.command()
@click.option("--kills", default=100, show_default=True)
@click.option("--seed", default=1, show_default=True)
def main(kills: int, seed: int) -> None:
    """Kill members under load repeatedly. Exit with status 1 at the first failed check."""
    began = time.monotonic()
    try:
        run(kills, seed, report=lambda text: print(text, flush=True))
    except AssertionError as broken:
        print(f"FAILED: {broken}")
        sys.exit(1)
    print(f"nothing lost in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
