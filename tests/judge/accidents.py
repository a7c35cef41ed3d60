"""The faults injected into real members: kills, restarts, freezes, partitions and CPU starvation."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from typing import Any, Final

import grpc

from tests.interop.clusters.cluster import Cluster, eventually
from tests.interop.grpc_client import Client
from tests.interop.processes import is_http_ok

#: The time allowed for recovery, which is generous because the machine may be busy.
WELL_AGAIN_SECONDS: Final = 120.0


class Accidents:
    """Injects faults one after another. `counts` holds the number of each kind."""

    def __init__(
        self, cluster: Cluster, dice: random.Random, served: Callable[[], int], only: tuple[str, ...] | None
    ) -> None:
        self._cluster = cluster
        self._dice = dice
        #: Returns the number of calls that have received a response.
        self._served = served
        self.counts: Counter[str] = Counter()
        #: The latest faults, timed by the same clock as the members' logs.
        self.latest: deque[str] = deque(maxlen=10)
        self.kinds: dict[str, Callable[[str], None]] = {
            "killed": self._kill,
            "stopped": self._stop,
            "frozen": self._freeze,
            "busy": self._keep_busy,
            "maintained": self._maintain,
        }
        if len(cluster.members) > 1:
            self.kinds |= {"cut off": self._cut_off, "all killed": self._kill_all, "all frozen": self._freeze_all}
        if only is not None:
            self.kinds = {name: self.kinds[name] for name in only}

    def run(self, is_over: threading.Event, until: float) -> None:
        """Inject faults until a monotonic deadline or `is_over`. Clients must be served again after each one."""
        dice, members = self._dice, list(self._cluster.members)
        while time.monotonic() < until and not is_over.wait(dice.uniform(0.3, 4.0)):
            if not self.kinds:
                continue
            kind = dice.choice(list(self.kinds))
            leader = self._cluster.leader() if dice.random() < 0.4 else None
            name = leader or dice.choice(members)
            self.counts[kind] += 1
            began = datetime.now(UTC)
            self.kinds[kind](name)
            served = self._served()
            self.latest.append(f"{began:%H:%M:%S.%f} to {datetime.now(UTC):%H:%M:%S.%f}: {kind}, {name}")

            eventually(lambda: is_over.is_set() or self._served() > served, "an answer", WELL_AGAIN_SECONDS)  # noqa: B023

    def _down_seconds(self) -> float:
        return self._dice.choice((0.0, 0.3, 1.0, 3.0))

    def _start(self, *names: str) -> None:
        """Start members and wait until they serve."""
        members = [self._cluster.members[name] for name in names]
        for member in members:
            self._cluster.launch(member)
        for member in members:
            port = member.client_port
            eventually(lambda: is_http_ok("127.0.0.1", port, "/version"), f"{member.name} serves", WELL_AGAIN_SECONDS)  # noqa: B023

    def _kill(self, name: str) -> None:
        self._cluster.kill(name)
        time.sleep(self._down_seconds())
        self._start(name)

    def _stop(self, name: str) -> None:
        """Stop a member gracefully, as for an upgrade."""
        self._cluster.stop(name)
        time.sleep(self._down_seconds())
        self._start(name)

    def _kill_all(self, _: str) -> None:
        members = list(self._cluster.members)
        for name in members:
            self._cluster.kill(name)
        self._start(*members)

    def _freeze(self, name: str) -> None:
        with self._cluster.paused(name):
            time.sleep(self._dice.choice((0.1, 0.3, 0.8, 3.0)))

    def _freeze_all(self, _: str) -> None:
        """Freeze all members, as a stalled host or disk would."""
        with ExitStack() as stack:
            for name in self._cluster.members:
                stack.enter_context(self._cluster.paused(name))
            time.sleep(self._dice.choice((0.1, 0.3, 0.8, 2.0)))

    def _keep_busy(self, name: str) -> None:
        """Let a member run only in short bursts, so that everything in it is late."""
        until = time.monotonic() + self._dice.uniform(0.5, 3.0)
        while time.monotonic() < until:
            with self._cluster.paused(name):
                time.sleep(self._dice.uniform(0.02, 0.3))
            time.sleep(0.01)

    def _maintain(self, name: str) -> None:
        """Run a slow maintenance operation."""
        with Client(self._cluster.members[name].target) as client, suppress(grpc.RpcError):
            requests: list[Callable[[], Any]] = [client.HashKV, client.Defragment]
            self._dice.choice(requests)()

    def _cut_off(self, name: str) -> None:
        with self._cluster.cut_off(name):
            time.sleep(self._dice.uniform(0.5, 4.0))
