"""Endpoint selection, failover, and calls that find no free stream."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import Opened
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.health_checks import SILENCE_SECONDS, HealthChecker
from dualmode.urls import Url, parse_url

A, B, C = (parse_url(f"http://{name}:1") for name in "abc")
REFUSED = "refused"


class Connection:
    """A fake connection to an endpoint, which the test closes."""

    reason = "lost"
    reserved_for = None

    def __init__(self, target: Url) -> None:
        self.target = target
        self.received_at = trio.current_time()
        self.leaving = self.ended = trio.Event()
        self.is_cut = False
        self.can_open_stream = True
        self.waiting: list[Callable[[], None]] = []

    @property
    def is_open(self) -> bool:
        return not self.leaving.is_set()

    def close(self) -> None:
        self.leaving.set()

    def abort(self, reason: str = "") -> None:
        self.reason = reason
        self.is_cut = True
        self.leaving.set()

    def when_capacity(self, call: Callable[[], None]) -> None:
        self.waiting.append(call)


class World:
    """Fake endpoints and their problems. Connections to `REFUSED` endpoints fail."""

    def __init__(self, **problems: str) -> None:
        self.problems = problems
        self.made: list[Connection] = []
        self.upstreams = Upstreams([A, B, C], self.open, Flusher(), failure_wait_seconds=5.0)  # type: ignore[arg-type]

    async def open(self, target: Url, start_task: Any) -> Opened:
        await trio.lowlevel.checkpoint()
        if self.problems.get(target.host) == REFUSED:
            raise PeerError(f"{target}: refused")
        self.made.append(Connection(target))
        return Opened(self.made[-1], EndpointInfo(1, self.problems.get(target.host, "")))  # type: ignore[arg-type]

    @property
    def used(self) -> Any:
        return self.upstreams.ready

    async def look(self, info: EndpointInfo) -> None:
        """Run a health check on the active endpoint."""

        async def ask(connection: Any) -> EndpointInfo:
            return info

        await HealthChecker(self.upstreams, ask)._check(self.used)
        await wait_all_tasks_blocked()


@asynccontextmanager
async def running(**problems: str) -> AsyncIterator[World]:
    async with trio.open_nursery() as nursery:
        world = World(**problems)
        nursery.start_soon(world.upstreams.run)
        await wait_all_tasks_blocked()
        yield world
        nursery.cancel_scope.cancel()


async def test_a_healthy_endpoint_is_preferred_to_an_unhealthy_one() -> None:
    async with running(a="it has no leader") as world:
        assert world.used.target == B
        assert not world.made[0].is_open


async def test_an_unhealthy_endpoint_is_used_if_none_is_healthy() -> None:
    async with running(a=REFUSED, b="it is a learner", c="it has no leader") as world:
        assert world.used.target == B
        assert [one.target for one in world.made if one.is_open] == [B]


async def test_a_silent_endpoint_is_disconnected_if_another_is_available() -> None:
    async with running() as world:
        left = world.used
        await world.look(EndpointInfo(problem="no answer", is_silent=True))
        assert (left.is_cut, world.used.target) == (True, B)


@pytest.mark.parametrize(("passed_seconds", "used"), [(4.0, C), (6.0, B)])
async def test_a_recently_failed_endpoint_is_tried_last(
    passed_seconds: float, used: Url, autojump_clock: MockClock
) -> None:
    async with running(b=REFUSED, c="it has no leader") as world:
        await world.look(EndpointInfo(1, "it has no leader"))  # the proxy finds no alternative
        assert world.used.target == A
        world.problems = {}
        await trio.sleep(passed_seconds)
        world.used.abort()
        await wait_all_tasks_blocked()
        assert world.used.target == used


@pytest.mark.parametrize(("quiet_seconds", "is_aborted"), [(0.5, False), (2.9, True)])
async def test_a_probe_that_times_out_aborts_no_calls_while_data_arrives(
    quiet_seconds: float, is_aborted: bool, autojump_clock: MockClock
) -> None:
    async with running() as world:
        left = world.used

        async def time_out(connection: Any) -> EndpointInfo:
            await trio.sleep(3)
            connection.received_at = trio.current_time() - quiet_seconds
            return EndpointInfo(problem="no response", is_silent=True)

        await HealthChecker(world.upstreams, time_out)._check(left)
        await wait_all_tasks_blocked()
        assert (left.is_cut, world.used.target) == (is_aborted, B)


async def test_an_endpoint_without_a_leader_is_drained() -> None:
    async with running() as world:
        left = world.used
        await world.look(EndpointInfo(1, "it has no leader"))
        assert (left.is_open, left.is_cut, world.used.target) == (False, False, B)


async def test_the_only_endpoint_is_kept_through_a_short_pause() -> None:
    async with running(b=REFUSED, c="it has no leader") as world:
        left = world.used
        world.problems["a"] = REFUSED  # new connections fail too
        for info in (EndpointInfo(problem="no answer", is_silent=True), EndpointInfo(1, "it has no leader")):
            await world.look(info)
            assert world.used is left


async def test_the_only_endpoint_is_disconnected_after_a_long_silence(autojump_clock: MockClock) -> None:
    """The calls that wait on it must fail eventually."""
    async with running(b=REFUSED, c=REFUSED) as world:
        left = world.used
        world.problems["a"] = REFUSED
        await trio.sleep(SILENCE_SECONDS + 1)
        await world.look(EndpointInfo(1, "it has no leader"))
        assert world.used is left, "it speaks"
        await world.look(EndpointInfo(problem="no answer", is_silent=True))
        assert (left.is_cut, left.reason) == (True, "it has not responded for 11 s")
        assert world.used is None
        world.problems = {}
        await trio.sleep(3)
        assert world.used is not None


async def test_a_silent_endpoint_is_redialled_if_no_other_is_available() -> None:
    async with running(b=REFUSED, c=REFUSED) as world:
        left = world.used
        await world.look(EndpointInfo(problem="no answer", is_silent=True))
        assert left.is_cut
        assert (world.used.target, world.used is left) == (A, False)


async def test_a_member_at_its_stream_limit_gets_another_connection() -> None:
    async with running() as world:
        full, told = world.used, list[str]()
        full.can_open_stream = False
        assert world.upstreams.with_capacity(full) is None
        for number in range(3):
            world.upstreams.when_capacity(full, lambda number=number: told.append(f"{number}"))
        await wait_all_tasks_blocked()
        assert told == ["0", "1", "2"]
        assert [one.target for one in world.made] == [A, A]
        assert world.upstreams.with_capacity(full) is world.made[1]
        world.upstreams.leave(full, is_silent=True)
        assert world.made[1].is_cut


async def test_an_endpoint_at_its_stream_limit_is_still_health_checked() -> None:
    async with running() as world:
        full = world.used
        full.can_open_stream = False

        async def ask(connection: Any) -> EndpointInfo:
            raise AssertionError("there is no room")

        watch = HealthChecker(world.upstreams, ask)
        await watch._check(full)
        assert (world.upstreams.degradation, world.used) == ("", full)
        world.problems["a"] = REFUSED
        await watch._check(full)
        await wait_all_tasks_blocked()
        assert (full.is_cut, world.used.target) == (True, B)


async def test_calls_wait_for_a_free_stream_if_no_other_connection_can_be_opened() -> None:
    async with running() as world:
        full, told = world.used, list[str]()
        full.can_open_stream = False
        world.problems["a"] = REFUSED
        world.upstreams.when_capacity(full, lambda: told.append("room"))
        await wait_all_tasks_blocked()
        assert (told, len(full.waiting)) == ([], 1)
        full.waiting[0]()
        assert told == ["room"]
