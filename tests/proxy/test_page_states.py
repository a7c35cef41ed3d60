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
from dualmode.proxy.local_pages import local_pages
from dualmode.urls import parse_url
from tests.harness.waiting import until
from tests.proxy.endpoints.fake_connection import FakeConnection
from tests.rpc.fake_link import FakeLink

REFUSED, FROZEN, UNTRUSTED = "refused", "frozen", "untrusted"


class Proxy:
    """The pages of a proxy with one endpoint, whose `state` decides how a dial ends."""

    def __init__(self, nursery, balancer):
        self.state = ""
        self.upstreams = Upstreams([parse_url("http://a:1")], self._open, Flusher(), balancer)
        self._nursery = nursery

    async def _open(self, target, start_task):
        await trio.sleep(100 if self.state == FROZEN else 0.1)
        if self.state == REFUSED:
            raise PeerError(f"{target}: refused")
        if self.state == UNTRUSTED:
            raise PeerError(f"{target}: untrusted") from ssl.SSLCertVerificationError(1, "certificate verify failed")
        return ProbedConnection(FakeConnection(target), EndpointInfo(1, self.state))

    async def get(self, path):
        link = FakeLink(self._nursery)
        local_pages(self.upstreams, None)[path].serve(link, 1, RequestHead(b"GET", b"http", b"here", path, ()), b"")
        await until(lambda: link.response().is_ended)
        if path == b"/proxy/endpoints":
            assert link.response().field(b"content-type") == b"application/json"
        return int(link.response().field(b":status")), json.loads(link.response().body)


@asynccontextmanager
async def connected(balancer=None):
    async with trio.open_nursery() as nursery:
        proxy = Proxy(nursery, balancer)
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
async def test_unused_endpoints_count_as_checked_only_with_a_policy_or_in_an_outage(has_policy, autojump_clock):
    async with connected(LoadBalancer(POLICIES["round-robin"]) if has_policy else None) as proxy:
        row = {"endpoint": "http://a:1", "up": True, "reason": ""}
        page = {"endpoints": [row], "tls_fails": False, "checks_all": has_policy}
        assert await proxy.get(b"/proxy/endpoints") == (200, page)
        proxy.state = REFUSED
        proxy.upstreams.ready.abort()
        await trio.sleep(1)
        row |= {"up": False, "reason": "http://a:1: refused"}
        assert await proxy.get(b"/proxy/endpoints") == (200, page | {"checks_all": True})


async def test_a_tls_failure_is_reported_while_it_is_the_cause_of_an_outage(autojump_clock):
    async with connected() as proxy:
        for state in (UNTRUSTED, REFUSED, UNTRUSTED, ""):
            proxy.state = state
            if proxy.upstreams.ready is not None:
                proxy.upstreams.ready.abort()
            await trio.sleep(5)
            assert (await proxy.get(b"/proxy/endpoints"))[1]["tls_fails"] == (proxy.state == UNTRUSTED)
