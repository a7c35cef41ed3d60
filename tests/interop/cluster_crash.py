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
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import grpc

from tests.interop import forked
from tests.interop.clusters.cluster import Cluster, ClusterMember, eventually
from tests.interop.grpc_client import Client
from tests.interop.processes import ServerFailedError, ServerProcess
from tests.interop.writer import PREFIX, PREFIX_END, ConcurrentWriters

FLAGS: Final = ("--heartbeat-interval=50", "--election-timeout=500", "--snapshot-catchup-entries=100")
SNAPSHOT_COUNTS: Final = (50, 200, 1000, 5000)
LOAD_SECONDS: Final = (0.02, 0.4)
#: The pause between a client's writes, which keeps the members busy without saturating the machine.
PAUSE_SECONDS: Final = 0.002
#: Far longer than a start, an election or a membership change takes on an idle machine.
TIMEOUT_SECONDS: Final = 120.0


class CrashTest:
    """The test of one cluster, which starts with a single member. `counts` tallies what was done to it."""

    def __init__(self, cluster: Cluster, seed: int, counts: Counter[str]) -> None:
        self._cluster = cluster
        self._random = random.Random(seed)
        self._writers = ConcurrentWriters({"create": 7, "delete_created": 3}, count=3, seed=seed)
        self._counts = counts
        self._first = cluster.prepare("m0", "dualmode")
        self._launch(self._first)
        self._first.running.wait_ready(TIMEOUT_SECONDS)

    def _launch(self, member: ClusterMember, initial_cluster: str = "") -> None:
        member.flags = (f"--snapshot-count={self._random.choice(SNAPSHOT_COUNTS)}",)
        self._cluster.launch(member, initial_cluster, "existing" if initial_cluster else "new")

    def run_round(self) -> None:
        """Apply load, kill members, restart them and check the data."""
        members = self._cluster.running_members()
        acknowledged_before = self._writers.ledger.acknowledged
        with self._writers.running([member.target for member in members], pause_seconds=PAUSE_SECONDS):
            time.sleep(self._random.uniform(*LOAD_SECONDS))  # the duration of the load, not a wait for a condition
            victims = self._random.sample(members, self._random.choice((1, 1, 1, len(members))))
            for victim in victims:
                self._cluster.kill(victim.name)
                self._counts["kills"] += 1
            if len(victims) == 3 and self._random.random() < 0.5:
                self._start_without_quorum(victims.pop())
            for victim in victims:
                self._launch(victim)
            for member in members:
                member.running.wait_ready(TIMEOUT_SECONDS)
        self._check()
        self._counts["writes acknowledged"] += self._writers.ledger.acknowledged - acknowledged_before

    def _start_without_quorum(self, member: ClusterMember) -> None:
        """Start `member` while the others are down, and check that it campaigns but never becomes the leader."""
        self._launch(member)

        def has_campaigned() -> bool:
            log = member.running.log_since_launch()
            assert "became leader" not in log, f"{member.name} became the leader without a quorum"
            return log.count("is starting a new election") > 1 or not member.running.is_alive

        eventually(has_campaigned, f"{member.name} starts an election", TIMEOUT_SECONDS)
        self._counts["starts without a quorum"] += 1

    def grow(self) -> None:
        """Add a member as a learner and promote it."""
        member = self._cluster.prepare(f"m{len(self._cluster.members)}", "dualmode")
        with Client(self._first.target) as client:
            _change_membership(client.MemberAdd, "already exists", peerURLs=[member.peer_url], isLearner=True)
            self._launch(member, self._cluster.initial_cluster())
            member.running.wait_ready(TIMEOUT_SECONDS)
            [learner] = [listed.ID for listed in client.MemberList().members if member.peer_url in listed.peerURLs]
            _change_membership(client.MemberPromote, "can only promote a learner member", ID=learner)
        self._counts["members added"] += 1

    def _check(self) -> None:
        """Raise AssertionError if the members differ from each other or from the ledger."""
        with Client(self._first.target) as client:
            revision = _retry(client.Range, key=PREFIX).header.revision
        hashes, keys = [], []
        for member in self._cluster.running_members():
            with Client(member.target) as client:
                response = _retry(client.Range, key=PREFIX, range_end=PREFIX_END, revision=revision, serializable=True)
                keys.append(list(response.kvs))
                hashes.append(_retry(client.HashKV, revision=revision).hash)
        assert len(set(hashes)) == 1, f"the members' hashes differ at revision {revision}: {hashes}"
        assert all(other == keys[0] for other in keys), f"the members' keys differ at revision {revision}"
        self._writers.ledger.check(keys[0], revision)


def _retry(method: Callable[..., Any], **fields: Any) -> Any:
    """Repeat a call until it succeeds, and return its response."""

    def attempt() -> Any:
        try:
            return method(**fields)
        except grpc.RpcError:
            return None

    return eventually(attempt, f"a call with {fields} succeeds", TIMEOUT_SECONDS)


def _change_membership(method: Callable[..., Any], repeated_error: str, **fields: Any) -> None:
    """Repeat a change until it is made. `repeated_error` means that an attempt succeeded but its response was lost."""

    def attempt(**fields: Any) -> bool:
        try:
            return bool(method(**fields))
        except grpc.RpcError as error:
            return str(error.details()).endswith(repeated_error)

    _retry(attempt, **fields)


def run(kills: int, seed: int, report: Callable[[str], None], kills_per_cluster: int = 60) -> None:
    """Run one cluster after another until at least `kills` members were killed."""
    counts: Counter[str] = Counter()
    while counts["kills"] < kills:
        with (
            tempfile.TemporaryDirectory(prefix="crashes-") as directory,
            Cluster(Path(directory), FLAGS, has_relays=False) as cluster,
        ):
            last_kill = min(kills, counts["kills"] + kills_per_cluster)
            test = CrashTest(cluster, seed + counts["clusters"], counts)
            while len(cluster.members) < 3:
                test.run_round()
                test.grow()
            while counts["kills"] < last_kill:
                test.run_round()
        counts["clusters"] += 1
        report(", ".join(f"{count} {name}" for name, count in counts.items()))


@click.command()
@click.option("--kills", default=100, show_default=True)
@click.option("--seed", default=1, show_default=True)
def main(kills: int, seed: int) -> None:
    """Kill members under load repeatedly. Exit with status 1 at the first failed check."""
    ServerProcess.start_child = staticmethod(forked.start_child)
    began = time.monotonic()
    try:
        run(kills, seed, partial(print, flush=True))
    except (AssertionError, ServerFailedError) as error:
        print(f"FAILED: {error}")
        sys.exit(1)
    print(f"nothing lost in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
