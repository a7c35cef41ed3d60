"""A proxy's endpoints on a simulated clock. Only single dials and probes are modelled; the rest is the product."""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict
from contextlib import asynccontextmanager

import trio

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import EndpointConnector, ProbedConnection
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.probing import OtherClusterError
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS
from dualmode.runtime.waking import Signal
from dualmode.urls import parse_url
from tests.proxy.endpoints.fake_connection import FakeConnection

#: The states of a member, besides the empty one and the problems that a probe can report.
FROZEN, KILLED, STRAY = "frozen", "killed", "another cluster"


def url(name):
    """Return the URL of an endpoint."""
    return parse_url(f"http://{name}:1")


class MemberConnection(FakeConnection):
    """A connection that reports to its site if the proxy aborts it while its member responds."""

    def __init__(self, target, member, site):
        super().__init__(target)
        self.member, self._site = member, site
        self.has_calls = False

    def abort(self, reason=""):
        if self.has_calls and not self.is_aborted and self._site.states[self.member] not in (FROZEN, KILLED):
            self._site.wrong_aborts += 1
        super().abort(reason)


class Site(EndpointConnector):
    """Endpoints whose names are the members that their dials reach in turn, so that "abc" is a load balancer."""

    def __init__(self, endpoints, dial_timeout_seconds=1.0, **options):
        self.states = defaultdict(str)
        self.dial_seconds = defaultdict(lambda: 0.001)
        #: A probe takes `round_trips` of them.
        self.round_trip_seconds, self.round_trips = 0.002, 1
        self.connections = []
        #: The times of each endpoint's dials, and those at which a stream learned that the proxy is cut off.
        self.dials = defaultdict(list)
        self.cut_offs = []
        self.wrong_aborts = self.most_dials_in_flight = 0
        self._in_flight = Counter()
        self._dial_timeout_seconds = dial_timeout_seconds
        self._backends = {name: itertools.cycle(name) for name in endpoints}
        self._changed = Signal()
        options = {"failure_wait_seconds": 5.0, "probe": self.probe_connection, **options}
        self.upstreams = Upstreams([*map(url, endpoints)], self.open, Flusher(), on_change=self._on_change, **options)

    def _on_change(self):
        if self.upstreams.ready is not None:
            self.upstreams.ready.has_calls = True
        self._changed.set()

    async def _awake(self, member):
        while self.states[member] == FROZEN:
            await self._changed.wait()

    async def handshake(self, member):
        """Take the time of a dial."""
        await trio.sleep(0.001 if self.states[member] == KILLED else self.dial_seconds[member])

    async def _open_once(self, target, start_task):
        member = next(self._backends[target.host])
        self.dials[target.host].append(trio.current_time())
        self._in_flight[target] += 1
        self.most_dials_in_flight = max(self.most_dials_in_flight, self._in_flight[target])
        try:
            with trio.move_on_after(self._dial_timeout_seconds) as timeout:
                await self.handshake(member)
                await self._awake(member)
        finally:
            self._in_flight[target] -= 1
        if timeout.cancelled_caught:
            raise PeerError(f"{target}: no response")
        if self.states[member] == KILLED:
            raise PeerError(f"{target}: refused") from ConnectionRefusedError()
        self.connections.append(connection := MemberConnection(target, member, self))
        try:
            info = await self.probe_connection(connection)
        except BaseException:
            connection.close()
            raise
        if not connection.is_open:
            raise PeerError(f"{target}: lost")
        return ProbedConnection(connection, info)

    async def probe_connection(self, connection):
        with trio.move_on_after(CALL_TIMEOUT_SECONDS):
            for _ in range(self.round_trips):
                await trio.sleep(self.round_trip_seconds)
                await self._awake(connection.member)
                connection.received_at = trio.current_time()
            if self.states[connection.member] == STRAY:
                raise OtherClusterError(f"{connection.target}: {STRAY}")
            return EndpointInfo(1, self.states[connection.member], member_id=ord(connection.member))
        return EndpointInfo(problem="no response", is_silent=True)

    def set(self, **states):
        """Change the states of members."""
        self.states.update(states)
        for connection in self.connections:
            if states.get(connection.member) == KILLED:
                connection.abort()
        self._changed.set()

    def open_members(self):
        """Return the member of each open connection, sorted."""
        return "".join(sorted(one.member for one in self.connections if one.is_open))

    async def seconds_until_served(self):
        """Wait for up to 40 s until the current connection leads to a healthy member, and return how long that took."""
        began = trio.current_time()
        with trio.move_on_after(40):
            while self.upstreams.ready is None or self.states[self.upstreams.ready.member]:
                await self._changed.wait()
        return trio.current_time() - began

    async def _stream(self):
        while True:
            await self.upstreams.cut_off_detector.wait()
            self.cut_offs.append(trio.current_time())

    @asynccontextmanager
    async def running(self, settling_seconds=4.01):
        """Run the proxy with one urgent stream. By default, the block begins just after a health check."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.upstreams.run)
            await trio.sleep(settling_seconds)
            nursery.start_soon(self._stream)
            yield self
            nursery.cancel_scope.cancel()
