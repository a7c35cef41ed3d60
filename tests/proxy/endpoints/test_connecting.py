"""The dial timeout of connections to endpoints, and the search for a healthy member behind a load balancer."""

from __future__ import annotations

import math

import pytest
import trio
from trio.testing import MockClock

from dualmode.client.allowed_addresses import EndpointInfo, EndpointRule
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.http.native import ClientConnection
from dualmode.proxy.endpoints.connecting import EndpointConnector, ProbedConnection
from dualmode.proxy.endpoints.probing import OtherClusterError
from dualmode.urls import parse_url
from tests.proxy.mock_members import NO_TLS


async def test_a_silent_endpoint_is_abandoned_even_without_a_dial_timeout(
    autojump_clock: MockClock,
) -> None:
    """The kernel accepts connections for a frozen member, and TLS would wait forever for its first message.

    The connector's dial timeout is `math.inf`, and the listener never accepts or responds.
    """
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = listener.socket.getsockname()[1]
        connector = EndpointConnector(EndpointRule(), NO_TLS, ClientConnection, Flusher(), math.inf, 0.0, b"mark")
        with pytest.raises(PeerError, match=r"no \w+ within"):
            await connector.open(parse_url(f"https://127.0.0.1:{port}"), nursery.start_soon)
        nursery.cancel_scope.cancel()
        await listener.aclose()


class FakeConnection:
    reason = "it has ended"

    def __init__(self, is_open):
        self.is_open = is_open

    def close(self):
        self.is_open = False

    abort = close


class ScriptedConnector(EndpointConnector):
    """Each letter is a dial: healthy, silent, learner, learner whose connection ends, other cluster or unreachable."""

    def __init__(self, dials):
        self.dials, self.connections = list(dials), []

    async def _open_once(self, target, start_task):
        dial = self.dials.pop(0)
        self.connections.append(FakeConnection(is_open=dial in "HSL"))
        if dial in "OU":
            raise (OtherClusterError if dial == "O" else PeerError)(dial)
        return ProbedConnection(
            self.connections[-1], EndpointInfo(1, "" if dial == "H" else "unhealthy", is_silent=dial == "S")
        )


@pytest.mark.parametrize(
    ("dials", "used"),
    [("OH", 1), ("LLH", 2), ("S", 0), ("LOLLL", 4), ("LU", 0), ("L" + "O" * 11, 0), ("O" * 11 + "L", 11)],
)
async def test_dialling_ends_with_the_last_member_of_the_cluster(dials: str, used: int) -> None:
    connector = ScriptedConnector(dials)
    opened = await connector.open(parse_url("http://balancer:2379"), None)
    assert [one for one in connector.connections if one.is_open] == [opened.connection] == [connector.connections[used]]
    assert connector.dials == []


@pytest.mark.parametrize(
    ("dials", "error"),
    [
        ("U", PeerError),
        ("EU", PeerError),
        ("OUUUU", PeerError),
        ("O" * 12, OtherClusterError),
        ("OUU" * 11 + "O", OtherClusterError),
        ("E" + "O" * 11, PeerError),
    ],
)
async def test_an_endpoint_counts_as_another_cluster_only_if_every_dial_says_so(dials: str, error: type) -> None:
    connector = ScriptedConnector(dials)
    with pytest.raises(PeerError) as raised:
        await connector.open(parse_url("http://balancer:2379"), None)
    assert (raised.type, connector.dials) == (error, [])
