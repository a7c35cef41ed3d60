"""The faults injected into real members: kills, power cuts, restarts, freezes, partitions and CPU starvation."""

from __future__ import annotations

import random
import signal
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import grpc

from tests.campaigns.linearizability.volume import Volume
from tests.harness.cluster import Cluster
from tests.harness.grpc_client import Client
from tests.harness.processes import is_http_ok
from tests.harness.waiting import eventually

#: The time allowed for recovery, which is generous because the machine may be busy.
RECOVERY_TIMEOUT_SECONDS: Final = 120.0


class FaultInjector:
    """Injects faults one after another. `counts` holds the number of each kind."""

    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        completed_calls: Callable[[], int],
        only: tuple[str, ...] | None,
        volumes: dict[str, Volume],
    ) -> None:
        self._cluster = cluster
        self._rng = rng
        self._volumes = volumes
        #: Returns the number of calls that have received a response.
        self._completed_calls = completed_calls
        self.counts: Counter[str] = Counter()
        #: The latest faults, timed by the same clock as the members' logs.
        self.latest: deque[str] = deque(maxlen=10)
        self.kinds: dict[str, Callable[[str], None]] = {
            "killed": self._kill,
            "stopped": self._stop,
            "frozen": self._freeze,
            "starved": self._starve,
            "maintenance": self._maintain,
        }
        if len(cluster.members) > 1:
            self.kinds |= {"partitioned": self._partition, "all killed": self._kill_all, "all frozen": self._freeze_all}
        if volumes:
            self.kinds |= {"power cut": self._cut_power, "power cut of all": lambda _: self._cut_power(*volumes)}
        if only is not None:
            self.kinds = {name: self.kinds[name] for name in only}

    def run(self, is_over: threading.Event, deadline: float) -> None:
        """Inject faults until a monotonic deadline or `is_over`. Clients must be served again after each one."""
        rng, members = self._rng, list(self._cluster.members)
        while time.monotonic() < deadline and not is_over.wait(rng.uniform(0.3, 4.0)):
            if not self.kinds:
                continue
            kind = rng.choice(list(self.kinds))
            leader = self._cluster.leader() if rng.random() < 0.4 else None
            name = leader or rng.choice(members)
            self.counts[kind] += 1
            started_at = datetime.now(UTC)
            self.kinds[kind](name)
            calls_before = self._completed_calls()
            self.latest.append(f"{started_at:%H:%M:%S.%f} to {datetime.now(UTC):%H:%M:%S.%f}: {kind}, {name}")
            eventually(
                lambda: is_over.is_set() or self._completed_calls() > calls_before,  # noqa: B023
                "a response",
                RECOVERY_TIMEOUT_SECONDS,
            )

    def _down_seconds(self) -> float:
        return self._rng.choice((0.0, 0.3, 1.0, 3.0))

    def _start(self, *names: str) -> None:
        """Start members and wait until they serve."""
        members = [self._cluster.members[name] for name in names]
        for member in members:
            self._cluster.launch(member)
        for member in members:
            is_serving = partial(is_http_ok, "127.0.0.1", member.client_port, "/version")
            eventually(is_serving, f"{member.name} serves", RECOVERY_TIMEOUT_SECONDS)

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

    def _cut_power(self, *names: str) -> None:
        for name in names:  # They all stop at the same moment.
            self._cluster.members[name].signal(signal.SIGSTOP)
        for name in names:
            self._cluster.kill(name)
            self._volumes[name].cut_power()
        self._start(*names)

    def _freeze(self, name: str) -> None:
        with self._cluster.paused(name):
            time.sleep(self._rng.choice((0.1, 0.3, 0.8, 3.0)))

    def _freeze_all(self, _: str) -> None:
        """Freeze all members, as a stalled host or disk would."""
        with ExitStack() as stack:
            for name in self._cluster.members:
                stack.enter_context(self._cluster.paused(name))
            time.sleep(self._rng.choice((0.1, 0.3, 0.8, 2.0)))

    def _starve(self, name: str) -> None:
        """Let a member run only in short bursts, so that everything in it is late."""
        deadline = time.monotonic() + self._rng.uniform(0.5, 3.0)
        while time.monotonic() < deadline:
            with self._cluster.paused(name):
                time.sleep(self._rng.uniform(0.02, 0.3))
            time.sleep(0.01)

    def _maintain(self, name: str) -> None:
        """Run a slow maintenance operation."""
        with Client(self._cluster.members[name].target) as client, suppress(grpc.RpcError):
            requests: list[Callable[[], Any]] = [client.HashKV, client.Defragment]
            self._rng.choice(requests)()

    def _partition(self, name: str) -> None:
        with self._cluster.partitioned(name):
            time.sleep(self._rng.uniform(0.5, 4.0))
