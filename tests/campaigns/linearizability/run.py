"""One run of the checker: members, clients and faults for a given time, and then the final checks."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.campaigns.linearizability.bugs import BUGS
from tests.campaigns.linearizability.calls import Caller, send_checked
from tests.campaigns.linearizability.checker import Checker
from tests.campaigns.linearizability.clientv3 import ClientV3
from tests.campaigns.linearizability.faults import FaultInjector
from tests.campaigns.linearizability.json_client import JsonClient
from tests.campaigns.linearizability.leases import LeaseHolder
from tests.campaigns.linearizability.lists import Informer
from tests.campaigns.linearizability.operations import Outcome
from tests.campaigns.linearizability.request_loop import HOT, LISTED, RequestLoop
from tests.campaigns.linearizability.threads import Threads
from tests.campaigns.linearizability.volume import Volume
from tests.campaigns.linearizability.watches import ResumingWatch, Watcher, Witness
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.watch_check import WatchCheck
from tests.harness.cluster import PROGRAMS, Cluster
from tests.harness.delays import Delays
from tests.harness.servers import start_proxy
from tests.harness.waiting import eventually

_FLAGS: Final = (
    "--snapshot-count=2000",
    "--experimental-watch-progress-notify-interval=1s",
)
_PUTS_PER_TXN: Final = 100
_FINAL_CHECKS_SECONDS: Final = 300.0
_WATCHES: Final[tuple[Any, ...]] = (
    (ClientV3, HOT, ()),
    (ClientV3, LISTED, ()),
    (ClientV3, HOT, (pb.WatchCreateRequest.NOPUT,)),
    (JsonClient, HOT, ()),
)

PROGRAMS.update({bug: (sys.executable, "-m", "tests.campaigns.linearizability.bugs", bug, "member") for bug in BUGS})


@dataclass(frozen=True)
class Plan:
    """The parameters of a run."""

    seconds: float
    members: int
    seed: int = 1
    #: The programs that the members run, assigned in turn.
    programs: tuple[str, ...] = ("dualmode",)
    #: The request rate of each client that writes and reads.
    calls_per_second: float = 8.0
    #: The kinds of faults, or None for all.
    faults: tuple[str, ...] | None = None
    #: Whether clients connect through `dualmode proxy`.
    has_proxy: bool = False
    #: The delay before each of a member's syncs.
    sync_ms: float = 0.0
    #: Whether each member gets a `Volume`, so that the faults include power cuts.
    has_power_cuts: bool = False


class Run:
    """One run of a plan."""

    def __init__(self, plan: Plan, cluster: Cluster, targets: list[str], volumes: dict[str, Volume]) -> None:
        self._cluster = cluster
        self._deadline = time.monotonic() + plan.seconds
        self._rng = random.Random(plan.seed)
        self._targets = targets
        members = [member.target for member in cluster.members.values()]
        self.checker = checker = Checker(time.monotonic)
        self.faults = FaultInjector(cluster, self._rng, lambda: checker.counts["calls done"], plan.faults, volumes)
        self._threads = Threads()
        self._witnesses = [Witness(checker, ClientV3([target]), self._fork()) for target in members]
        self._watchers = [
            Watcher(checker, client(targets), self._fork(), WatchCheck(checker.store, *keys.bounds, 2, filters))
            for client, keys, filters in _WATCHES
        ]
        self._informers = [Informer(checker, targets, self._fork()) for _ in range(2)]
        self._holders = [LeaseHolder(checker, targets, self._fork()) for _ in range(2)]
        callers: list[Caller] = [ClientV3(targets) for _ in range(6)]
        callers += [JsonClient(targets) for _ in range(2)]
        self._request_loops = [RequestLoop(checker, caller, self._fork(), plan.calls_per_second) for caller in callers]

    def _fork(self) -> random.Random:
        return random.Random(self._rng.getrandbits(32))

    def execute(self) -> None:
        """Run the clients and faults. Raises Violation."""
        clients, is_over = Threads(), self._threads.is_over
        clients.is_over = is_over
        streams: list[ResumingWatch] = [*self._witnesses, *self._watchers]
        try:
            for stream in streams:
                self._threads.start(stream.run)
            self._fill()
            for client in (*self._request_loops, *self._holders):
                clients.start(client.run, is_over)
            for informer in self._informers:
                clients.start(informer.run)
            self.faults.run(is_over, self._deadline)
            is_over.set()
            for informer in self._informers:
                informer.stop()
            self._threads.check()  # A violation ends the run even if clients are still waiting.
            clients.join()
            self._threads.check()
            self._check_final_state()
        finally:
            is_over.set()
            for stream in (*streams, *self._informers):
                stream.stop()
        self._threads.join()
        self.checker.finish()

    def _fill(self) -> None:
        """Write the keys that lists read."""
        for first in range(0, len(LISTED.keys), _PUTS_PER_TXN):
            self._send(ClientV3(self._targets), partial(_puts, LISTED.keys[first : first + _PUTS_PER_TXN]))

    def _check_final_state(self) -> None:
        """After recovery, check that all leases expire, the members agree, and the watches report everything."""
        self._wait("the expiry of all leases", lambda: [holder.check() for holder in self._holders].count(False) == 0)
        newest, _ = self._cluster.wait_until_equal()
        everything = pb.RangeRequest(key=b"a", range_end=b"z", serializable=True)
        for member in self._cluster.members.values():
            self._send(ClientV3([member.target]), lambda _: everything)
        self._wait("the witnesses", lambda: all(witness.next_revision > newest for witness in self._witnesses))
        self._wait("the watches", lambda: all(watcher.check.next_revision > newest for watcher in self._watchers))

    def _wait(self, description: str, condition: Callable[[], bool]) -> None:
        eventually(lambda: self._threads.error or condition(), description, _FINAL_CHECKS_SECONDS)
        self._threads.check()

    def _send(self, client: ClientV3, make_request: Callable[[int], Any]) -> None:
        """Make a request that must succeed."""
        operation = send_checked(
            self.checker, lambda request: client.call(request, _FINAL_CHECKS_SECONDS), make_request
        )
        assert operation.outcome is Outcome.DONE, operation
        client.close()

    def statistics(self) -> dict[str, Any]:
        """Return the run's statistics."""
        checker, attribution = self.checker, self.checker.attribution
        return {
            "faults": dict(self.faults.counts),
            "revisions": checker.store.revision,
            **checker.counts,
            "failures": dict(checker.failures),
            "writes applied without a response": attribution.applied_without_response,
            "longest delay from such a write's failure to its effect, s": round(attribution.latest_effect_seconds, 2),
            "write with the longest delay": attribution.latest,
            "watch events": sum(watcher.check.events for watcher in self._watchers),
        }


def _puts(keys: tuple[bytes, ...], number: int) -> Any:
    value = b"%d " % number + b"x" * 700
    return pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key in keys])


def run(directory: Path, plan: Plan) -> dict[str, Any]:
    """Run `plan` and return its statistics. Raises Violation, with the events that led to it."""
    with ExitStack() as stack:
        programs = dict(zip((f"m{number}" for number in range(plan.members)), cycle(plan.programs)))
        wrapper = Delays(directory, plan.sync_ms).command("durable-disk") if plan.sync_ms else ()
        with_volume = programs if plan.has_power_cuts else ()
        volumes = {name: stack.enter_context(closing(Volume(directory / name))) for name in with_volume}
        cluster = stack.enter_context(Cluster(directory, _FLAGS))
        cluster.start_new({name: (*wrapper, *PROGRAMS.get(one, (one,))) for name, one in programs.items()})
        cluster.wait_for_leader()
        targets = [member.target for member in cluster.members.values()]
        if plan.has_proxy:
            proxy = start_proxy(directory, ",".join(f"http://{target}" for target in targets))
            targets = [stack.enter_context(proxy).target]
        current = Run(plan, cluster, targets, volumes)
        try:
            current.execute()
        except Violation as violation:
            lines = map(str, (*current.checker.latest, *current.faults.latest, violation))
            raise Violation("\n".join(lines)) from None
        return current.statistics()
