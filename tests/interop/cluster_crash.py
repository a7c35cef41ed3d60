"""Does: kills members of clusters that grow from one to three, under load, and looks for all that was acknowledged.

`python -m tests.interop.cluster_crash --kills 1000`. Each cluster begins with one member; others are added to it while
it is killed again and again. Every start draws another `--snapshot-count` between 50 and 5,000. After each round of
`kill -9` (of one member, of some, of all):

- every member starts again;
- one that is started alone does not lead;
- what was acknowledged is there, on every member, at the revision that was acknowledged; what was deleted is not;
- what was sent and not acknowledged is there or not, alike on all members; their hashes are equal.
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

from tests.formats.facts import Asker
from tests.interop.clusters import cluster as clusters
from tests.interop.forked import ForkedProcess
from tests.interop.processes import answers_http, free_port

WRITERS: Final = 3
SNAPSHOT_COUNTS: Final = (50, 5000)
LOAD_SECONDS: Final = (0.02, 0.4)
#: Between two writes of one client: the members are to be busy, the machine need not be.
PAUSE_SECONDS: Final = 0.002
#: For a start, an election, a change of members: far more than they take on a machine with time.
eventually = partial(clusters.eventually, timeout_seconds=120.0)
NAMES: Final = ("m0", "m1", "m2")


@dataclass
class Ledger:
    """What one client has written. Owned by its thread while that runs."""

    prefix: bytes
    next_number: int = 1
    #: Number of a key -> its revision; acknowledged.
    kept: dict[int, int] = field(default_factory=dict)
    #: Sent, with no answer: such a request may be done much later, so nobody knows about these keys any more.
    unsure: set[int] = field(default_factory=set)
    acknowledged: int = 0

    def key(self, number: int) -> bytes:
        return self.prefix + b"%08d" % number


class Member:
    """One, over all its lives."""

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
        """Does not wait until it serves."""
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
        """What it has logged in this life."""
        with self.log.open("rb") as file:
            file.seek(self._log_began)
            return file.read().decode(errors="replace")

    def serves(self) -> bool:
        """Raises AssertionError when it has ended."""
        if answers_http("127.0.0.1", self.port, "/version"):
            return True
        assert self.is_alive, f"{self.name} does not start: ...{self.text()[-1500:]}"
        return False

    def kill(self) -> None:
        """Returns when it is gone."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()


class Client(threading.Thread):
    """Writes to one member after the other until told to stop."""

    def __init__(self, targets: list[str], ledger: Ledger, seed: int) -> None:
        super().__init__(daemon=True)
        self._targets = targets
        self._ledger = ledger
        self._draw = random.Random(seed)
        self.is_over = threading.Event()

    def run(self) -> None:
        while not self.is_over.is_set():
            with Asker(self._draw.choice(self._targets), timeout_seconds=2.0) as asker:
                try:
                    while not self.is_over.wait(PAUSE_SECONDS):
                        self._write(asker)
                except grpc.RpcError:
                    self.is_over.wait(0.02)

    def _write(self, asker: Asker) -> None:
        ledger = self._ledger
        if len(ledger.kept) > 50 and self._draw.random() < 0.3:
            number = self._draw.choice(list(ledger.kept))
            del ledger.kept[number]
            ledger.unsure.add(number)
            asker.ask("KV", "DeleteRange", key=ledger.key(number))
        else:
            number = ledger.next_number
            ledger.next_number += 1
            ledger.unsure.add(number)
            value = b"x" * self._draw.choice((1, 100, 2000))
            ledger.kept[number] = asker.ask("KV", "Put", key=ledger.key(number), value=value).header.revision
        ledger.unsure.discard(number)
        ledger.acknowledged += 1


class Crashes:
    """One cluster, from its first member on. `counts` has what was done."""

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
        """Load, kills, starts, and the check."""
        targets = [member.target for member in self.members]
        clients = [Client(targets, ledger, self._draw.getrandbits(32)) for ledger in self._ledgers]
        for client in clients:
            client.start()
        time.sleep(self._draw.uniform(*LOAD_SECONDS))  # how long the load lasts; nothing is waited for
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
        """It asks for votes, again and again, and nobody answers."""
        member.start(self._snapshot_count())

        def has_tried() -> bool:
            text = member.text()
            assert "became leader" not in text, f"{member.name} leads alone"
            return text.count("is starting a new election") > 1 or not member.is_alive

        eventually(has_tried, f"{member.name} asks for votes")
        self.counts["starts alone"] += 1

    def grow(self) -> None:
        """One more member: a learner first, then a voter."""
        member = self._made[len(self.members)]
        with Asker(self.members[0].target) as asker:
            added = partial(_done, asker, "MemberAdd", "already exists", peerURLs=[member.peer_url], isLearner=True)
            eventually(added, f"{member.name} is added")
            initial = ",".join(f"{one.name}={one.peer_url}" for one in [*self.members, member])
            member.start(self._snapshot_count(), initial)
            eventually(member.serves, f"{member.name} serves")
            listed = asker.ask("Cluster", "MemberList").members
            learner = next(one.ID for one in listed if member.peer_url in one.peerURLs)
            promoted = partial(_done, asker, "MemberPromote", "can only promote a learner member", ID=learner)
            eventually(promoted, f"{member.name} is promoted")
        self.members.append(member)
        self.counts["members added"] += 1

    # --- What must hold ------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Raises AssertionError with the first broken promise."""
        with Asker(self.members[0].target) as asker:
            revision = eventually(lambda: _revision(asker), "the cluster answers")
        found: dict[str, Any] = {}
        for member in self.members:
            with Asker(member.target) as asker:
                found[member.name] = eventually(lambda asker=asker: _state(asker, revision), "a member catches up")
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
        assert not risen, f"deleted keys are back: {sorted(risen)[:5]}"
        self.counts["writes acknowledged"] += ledger.acknowledged
        ledger.acknowledged = 0

    def stop(self) -> None:
        for member in self.members:
            if member.is_alive:
                member.kill()


def _done(asker: Asker, change: str, done_before: str, **fields: Any) -> bool:
    """Whether the cluster has taken a change of its members, now or (it says `done_before`) when no answer came."""
    try:
        asker.ask("Cluster", change, **fields)
    except grpc.RpcError as error:
        return str(error.details()).endswith(done_before)
    return True


def _revision(asker: Asker) -> int:
    """By a linearizable read; 0 when there is no answer."""
    try:
        return int(asker.ask("KV", "Range", key=b"x").header.revision)
    except grpc.RpcError:
        return 0


def _state(asker: Asker, revision: int) -> tuple[int, dict[bytes, int]] | None:
    """(hash, key -> revision) as this member has it at a revision; None while it is behind."""
    try:
        rows = asker.ask(
            "KV", "Range", key=b"\0", range_end=b"\0", revision=revision, serializable=True, keys_only=True
        )
        answer = asker.ask("Maintenance", "HashKV", revision=revision)
    except grpc.RpcError:
        return None
    return answer.hash, {kv.key: kv.mod_revision for kv in rows.kvs}


def run(kills: int, seed: int, kills_per_cluster: int = 60, say: Any = lambda text: None) -> Counter[str]:
    """At least so many kills, in one cluster after the other. Raises AssertionError."""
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
        say(", ".join(f"{count} {name}" for name, count in counts.items()))
    return counts


@click.command()
@click.option("--kills", default=100, show_default=True)
@click.option("--seed", default=1, show_default=True)
def main(kills: int, seed: int) -> None:
    """kill -9 of members under load, again and again; ends with 1 at the first promise that was not kept."""
    began = time.monotonic()
    try:
        run(kills, seed, say=lambda text: print(text, flush=True))
    except AssertionError as broken:
        print(f"BROKEN: {broken}")
        sys.exit(1)
    print(f"nothing lost in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
