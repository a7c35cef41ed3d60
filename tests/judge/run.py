"""One run of the checker: members, clients and faults for a given time, and then the final checks."""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.interop.clusters.cluster import PROGRAMS, Cluster, eventually
from tests.interop.servers import start_proxy
from tests.judge.accidents import Accidents
from tests.judge.calls import Caller, ask
from tests.judge.clientv3 import ClientV3
from tests.judge.faults import FAULTS
from tests.judge.json_client import JsonClient
from tests.judge.leases import Holder
from tests.judge.linearizability import Judge
from tests.judge.lists import Informer
from tests.judge.operations import Ending
from tests.judge.programs import HOT, LISTED, Program
from tests.judge.threads import Threads
from tests.judge.watches import Stream, Watcher, Witness
from tests.sim.trace import Violation
from tests.sim.watch_check import WatchCheck

_FLAGS: Final = (
    "--snapshot-count=2000",
    "--experimental-watch-progress-notify-interval=1s",
)
_PUTS_A_TXN: Final = 100
_RECKONING_SECONDS: Final = 300.0
_WATCHES: Final[tuple[Any, ...]] = (
    (ClientV3, HOT, ()),
    (ClientV3, LISTED, ()),
    (ClientV3, HOT, (pb.WatchCreateRequest.NOPUT,)),
    (JsonClient, HOT, ()),
)

PROGRAMS.update({fault: (sys.executable, "-m", "tests.judge.faults", fault, "member") for fault in FAULTS})


@dataclass(frozen=True)
class Plan:
    """The parameters of a run."""

    seconds: float
    members: int
    seed: int = 1
    #: The programs that the members run, assigned in turn.
    programs: tuple[str, ...] = ("dualmode",)
    #: The request rate of each client that writes and reads.
    calls_a_second: float = 8.0
    #: The kinds of faults, or None for all.
    accidents: tuple[str, ...] | None = None
    #: Whether clients connect through `dualmode proxy`.
    has_proxy: bool = False


class Run:
    """One run of a plan."""

    def __init__(self, plan: Plan, cluster: Cluster, targets: list[str]) -> None:
        self._cluster = cluster
        self._until = time.monotonic() + plan.seconds
        self._dice = random.Random(plan.seed)
        self._targets = targets
        members = [member.target for member in cluster.members.values()]
        self.judge = judge = Judge(time.monotonic)
        self.accidents = Accidents(cluster, self._dice, lambda: judge.counts["calls done"], plan.accidents)
        self._threads = Threads()
        self._witnesses = [Witness(judge, ClientV3([target]), self._fork()) for target in members]
        self._watchers = [
            Watcher(judge, client(targets), self._fork(), WatchCheck(judge.store, *keys.ends, 2, filters))
            for client, keys, filters in _WATCHES
        ]
        self._informers = [Informer(judge, targets, self._fork()) for _ in range(2)]
        self._holders = [Holder(judge, targets, self._fork()) for _ in range(2)]
        callers: list[Caller] = [ClientV3(targets) for _ in range(6)]
        callers += [JsonClient(targets) for _ in range(2)]
        self._programs = [Program(judge, caller, self._fork(), plan.calls_a_second) for caller in callers]

    def _fork(self) -> random.Random:
        return random.Random(self._dice.getrandbits(32))

    def live(self) -> None:
        """Run the clients and faults. Raises Violation."""
        asking, is_over = Threads(), self._threads.is_over
        asking.is_over = is_over
        streams: list[Stream] = [*self._witnesses, *self._watchers]
        try:
            for stream in streams:
                self._threads.start(stream.run)
            self._fill()
            for client in (*self._programs, *self._holders):
                asking.start(client.run, is_over)
            for informer in self._informers:
                asking.start(informer.run)
            self.accidents.run(is_over, self._until)
            is_over.set()
            for informer in self._informers:
                informer.stop()
            self._threads.check()  # A violation ends the run even if clients are still waiting.
            asking.join()
            self._threads.check()
            self._reckon()
        finally:
            is_over.set()
            for stream in (*streams, *self._informers):
                stream.stop()
        self._threads.join()
        self.judge.finish()

    def _fill(self) -> None:
        """Write the keys that lists read."""
        for first in range(0, len(LISTED.keys), _PUTS_A_TXN):
            self._ask(ClientV3(self._targets), partial(_puts, LISTED.keys[first : first + _PUTS_A_TXN]))

    def _reckon(self) -> None:
        """After recovery, check that all leases expire, the members agree, and the watches report everything."""
        self._wait("the ends of leases", lambda: [holder.check() for holder in self._holders].count(False) == 0)
        newest, _ = self._cluster.wait_until_equal()
        everything = pb.RangeRequest(key=b"a", range_end=b"z", serializable=True)
        for member in self._cluster.members.values():
            self._ask(ClientV3([member.target]), lambda _: everything)
        self._wait("the witnesses", lambda: all(one.next_revision > newest for one in self._witnesses))
        self._wait("the watches", lambda: all(one.check.next_revision > newest for one in self._watchers))

    def _wait(self, what: str, is_so: Callable[[], bool]) -> None:
        eventually(lambda: self._threads.error or is_so(), what, _RECKONING_SECONDS)
        self._threads.check()

    def _ask(self, client: ClientV3, draw: Callable[[int], Any]) -> None:
        """Make a request that must succeed."""
        operation = ask(self.judge, lambda request: client.call(request, _RECKONING_SECONDS), draw)
        assert operation.ending is Ending.DONE, operation
        client.close()

    def figures(self) -> dict[str, Any]:
        """Return the run's statistics."""
        judge, makers = self.judge, self.judge.makers
        return {
            "accidents": dict(self.accidents.counts),
            "revisions": judge.store.revision,
            **judge.counts,
            "failures": dict(judge.failures),
            "writes without an answer that were done": makers.found,
            "the last of them, seconds after its end": round(makers.latest_effect_seconds, 2),
            "that one": makers.latest,
            "events of watches": sum(one.check.events for one in self._watchers),
        }


def _puts(keys: tuple[bytes, ...], number: int) -> Any:
    value = b"%d " % number + b"x" * 700
    return pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key in keys])


def run(directory: Path, plan: Plan) -> dict[str, Any]:
    """Run `plan` and return its statistics. Raises Violation, with the events that led to it."""
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(directory, _FLAGS))
        cluster.start_new(dict(zip((f"m{number}" for number in range(plan.members)), cycle(plan.programs))))
        cluster.wait_for_leader()
        targets = [member.target for member in cluster.members.values()]
        if plan.has_proxy:
            proxy = start_proxy(directory, ",".join(f"http://{target}" for target in targets))
            targets = [stack.enter_context(proxy).target]
        one = Run(plan, cluster, targets)
        try:
            one.live()
        except Violation as violation:
            lines = map(str, (*one.judge.latest, *one.accidents.latest, violation))
            raise Violation("\n".join(lines)) from None
        return one.figures()
