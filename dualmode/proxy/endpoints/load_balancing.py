"""Does: keeps connections to all endpoints beside the one in use, for policies that spread calls over them.

Each endpoint has a task, which connects again after a loss: not before `--proxy-failure-wait` is over, and after pauses
that grow. What the health watch finds unfit (silent, or without a leader) gets no calls until it is well again.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

import trio

from dualmode import limits
from dualmode.api.methods import READING
from dualmode.client.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import Opened
from dualmode.rpc.gateway.json_paths import is_reading_post
from dualmode.runtime import log
from dualmode.urls import Url

#: The longest pause before an endpoint beside the one in use is tried again: when it is back it should soon be used.
PROXY_LONGEST_RETRY_SECONDS: Final = 15.0

_log = log.get("proxy")

Connect = Callable[[Url], Awaitable[Opened]]


class Candidate(Protocol):
    """A connection to an endpoint (`UpstreamConnection`, as far as it is needed)."""

    @property
    def open_streams(self) -> int: ...


class Choice:
    """What a policy remembers between two calls."""

    def __init__(self) -> None:
        self.turn = 0


#: Gives the index of the one to take. `leader`: the index of the leader's, None if it is not among them. The first
#: candidate is the endpoint in use. Called with one candidate at least.
Policy = Callable[[Choice, bytes, Sequence[Candidate], int | None], int]


def _stay(choice: Choice, path: bytes, candidates: Sequence[Candidate], leader: int | None) -> int:
    return 0


def _round_robin(choice: Choice, path: bytes, candidates: Sequence[Candidate], leader: int | None) -> int:
    choice.turn += 1
    return choice.turn % len(candidates)


def _least_in_flight(choice: Choice, path: bytes, candidates: Sequence[Candidate], leader: int | None) -> int:
    """Of those that have equally few, each in turn."""
    choice.turn += 1
    count = len(candidates)
    turns = [(choice.turn + number) % count for number in range(count)]
    return min(turns, key=lambda index: candidates[index].open_streams)


def _leader_first(choice: Choice, path: bytes, candidates: Sequence[Candidate], leader: int | None) -> int:
    return leader if leader is not None and may_write(path) else 0


POLICIES: dict[str, Policy] = {
    "stay": _stay,
    "round-robin": _round_robin,
    "least-in-flight": _least_in_flight,
    "leader-first": _leader_first,
}


def may_write(path: bytes) -> bool:
    """Whether a gRPC call, or a request to the gateway, is not known to read only."""
    path = path.partition(b"?")[0]
    return path not in READING and not is_reading_post(path)


class LoadBalancer:
    """Of one `Upstreams`, which owns its tasks."""

    def __init__(self, policy: Policy, failure_wait_seconds: float = 0.0) -> None:
        self._policy = policy
        self._failure_wait_seconds = failure_wait_seconds
        self._choice = Choice()
        self._keepers: dict[Url, trio.CancelScope] = {}
        self._connections: dict[Url, UpstreamConnection] = {}
        self._unfit: set[Url] = set()
        self.leader: Url | None = None
        #: Connections beside the one in use that were lost, for the metrics.
        self.lost = 0

    def pick(self, path: bytes, current: UpstreamConnection | None) -> UpstreamConnection | None:
        """Where a call goes; None when no endpoint is connected."""
        candidates = self.candidates(current)
        if not candidates:
            return None
        leader = next((index for index, one in enumerate(candidates) if one.target == self.leader), None)
        return candidates[self._policy(self._choice, path, candidates, leader)]

    def candidates(self, current: UpstreamConnection | None) -> list[UpstreamConnection]:
        """Those that take calls, the one in use first."""
        found = [] if current is None else [current]
        used = None if current is None else current.target
        for target, connection in self._connections.items():
            if target != used and target not in self._unfit and connection.is_open:
                found.append(connection)
        return found

    def connections(self) -> list[UpstreamConnection]:
        """All that are kept, for the health watch."""
        return list(self._connections.values())

    def judge(self, connection: UpstreamConnection, problem: str, is_leader: bool) -> None:
        """What the health watch has found."""
        target = connection.target
        if problem:
            self._unfit.add(target)
        else:
            self._unfit.discard(target)
        if is_leader:
            self.leader = target
        elif self.leader == target:
            self.leader = None

    def keep(self, targets: list[Url], used: Url | None, nursery: trio.Nursery, connect: Connect) -> None:
        """These are the endpoints from now on, and one of them is in use already."""
        wanted = [target for target in targets if target != used]
        for target in [target for target in self._keepers if target not in wanted]:
            self._keepers.pop(target).cancel()
            self._unfit.discard(target)
            connection = self._connections.pop(target, None)
            if connection is not None:
                connection.close()
        for target in wanted:
            if target not in self._keepers:
                scope = self._keepers[target] = trio.CancelScope()
                nursery.start_soon(self._keep, target, scope, connect)

    async def _keep(self, target: Url, scope: trio.CancelScope, connect: Connect) -> None:
        pause_seconds = limits.PROXY_RETRY_SECONDS
        with scope:
            while True:
                try:
                    opened = await connect(target)
                except PeerError as error:
                    _log.debug("an endpoint is unreachable", endpoint=str(target), error=str(error))
                else:
                    pause_seconds = limits.PROXY_RETRY_SECONDS
                    connection = opened.connection
                    self.judge(connection, opened.info.problem, opened.info.is_leader)
                    self._connections[target] = connection
                    await connection.leaving.wait()
                    if self._connections.get(target) is connection:
                        del self._connections[target]
                    self.lost += 1
                    _log.warning(
                        "lost the connection to an endpoint; using the others",
                        endpoint=str(target),
                        reason=connection.reason,
                    )
                spread_seconds = pause_seconds * random.uniform(0.5, 1.0)  # noqa: S311 - so that a fleet does not knock at once
                await trio.sleep(self._failure_wait_seconds + spread_seconds)
                pause_seconds = min(2 * pause_seconds, PROXY_LONGEST_RETRY_SECONDS)
