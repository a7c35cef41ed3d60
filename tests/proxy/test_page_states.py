"""What /proxy/health and /proxy/endpoints report while the proxy's connection changes, on a simulated clock."""

import json
import ssl
from contextlib import asynccontextmanager

import pytest
import trio

from dualmode.client.allowed_addresses import NO_LEADER, EndpointInfo
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.http.interface import RequestHead
from dualmode.proxy.endpoints.connecting import ProbedConnection
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.load_balancing import POLICIES, LoadBalancer
from dualmode.proxy.local_pages import endpoints, local_pages
from dualmode.urls import parse_url
from tests.harness.waiting import until
from tests.proxy.endpoints.fake_connection import FakeConnection
from tests.proxy.endpoints.model import KILLED, Site
from tests.rpc.fake_link import FakeLink

REFUSED, FROZEN, UNTRUSTED = "refused", "frozen", "untrusted"
STANDBY = "another one is in use"


class Proxy:
    """The pages of a proxy with one endpoint, whose `state` decides how a dial ends."""

    def __init__(self, nursery):
        self.state = ""
        self.upstreams = Upstreams([parse_url("http://a:1")], self._open, Flusher(), probe=self._probe)
        self._nursery = nursery

    async def _open(self, target, start_task, dials):
        await trio.sleep(100 if self.state == FROZEN else 0.1)
        if self.state == REFUSED:
            raise PeerError(f"{target}: refused")
        if self.state == UNTRUSTED:
            raise PeerError(f"{target}: untrusted") from ssl.SSLCertVerificationError(1, "certificate verify failed")
        return ProbedConnection(FakeConnection(target), EndpointInfo(1, self.state))

    async def _probe(self, connection):
        return EndpointInfo(1, self.state)

    async def get(self, path):
        link = FakeLink(self._nursery)
        local_pages(self.upstreams, None)[path].serve(link, 1, RequestHead(b"GET", b"http", b"here", path, ()), b"")
        await until(lambda: link.response().is_ended)
        if path == b"/proxy/endpoints":
            assert link.response().field(b"content-type") == b"application/json"
        return int(link.response().field(b":status")), json.loads(link.response().body)


@asynccontextmanager
async def connected():
    async with trio.open_nursery() as nursery:
        proxy = Proxy(nursery)
        nursery.start_soon(proxy.upstreams.run)
        await trio.sleep(1)
        yield proxy
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("state", "delay_seconds", "status", "seconds"),
    [
        ("", 0.05, 200, 0.05),
        ("", 1, 200, 0),
        (NO_LEADER, 0.05, 503, 0.05),
        (REFUSED, 0.05, 503, 0.05),
        (REFUSED, 1, 503, 0),
        (FROZEN, 0.05, 503, 0.5),
    ],
)
async def test_the_health_check_waits_briefly_for_the_successor_of_a_connection(
    state, delay_seconds, status, seconds, autojump_clock
):
    """A member with --max-connection-age closes the connection regularly, which must not fail a readiness probe."""
    async with connected() as proxy:
        proxy.state = state
        proxy.upstreams.ready.close()
        await trio.sleep(delay_seconds)
        began_at = trio.current_time()
        assert (await proxy.get(b"/proxy/health"))[0] == status
        assert trio.current_time() - began_at == pytest.approx(seconds, abs=0.01)


@pytest.mark.parametrize("has_policy", [False, True])
async def test_each_endpoint_is_shown_with_its_own_health(has_policy, autojump_clock):
    site = Site("abcd", balancer=LoadBalancer(POLICIES["round-robin"]) if has_policy else None)
    async with site.running(10):
        site.set(c=NO_LEADER, d=KILLED)
        await trio.sleep(3)
        assert json.loads(endpoints(site.upstreams).body)["endpoints"] == [
            {"endpoint": "http://a:1", "up": True, "in_use": True, "reason": ""},
            {"endpoint": "http://b:1", "up": True, "in_use": has_policy, "reason": "" if has_policy else STANDBY},
            {"endpoint": "http://c:1", "up": False, "in_use": False, "reason": NO_LEADER},
            {"endpoint": "http://d:1", "up": False, "in_use": False, "reason": "http://d:1: refused"},
        ]


async def test_an_endpoint_that_is_used_as_a_last_resort_is_not_shown_as_up(autojump_clock):
    async with connected() as proxy:
        proxy.state = NO_LEADER
        await trio.sleep(3)
        row = {"endpoint": "http://a:1", "up": False, "in_use": True, "reason": NO_LEADER}
        assert await proxy.get(b"/proxy/endpoints") == (200, {"endpoints": [row], "tls_fails": False})


async def test_a_tls_failure_is_reported_while_it_is_the_cause_of_an_outage(autojump_clock):
    async with connected() as proxy:
        for state in (UNTRUSTED, REFUSED, UNTRUSTED, ""):
            proxy.state = state
            if proxy.upstreams.ready is not None:
                proxy.upstreams.ready.abort()
            await trio.sleep(5)
            assert (await proxy.get(b"/proxy/endpoints"))[1]["tls_fails"] == (proxy.state == UNTRUSTED)
