"""The dial timeout of connections to endpoints, and the search for a healthy member behind a load balancer."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from dualmode.client.allowed_addresses import A_LEARNER, EndpointInfo, EndpointRule
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.http.native import ClientConnection
from dualmode.proxy.endpoints import connecting
from dualmode.proxy.endpoints.connecting import EndpointConnector, ProbedConnection
from dualmode.proxy.endpoints.probing import OtherClusterError, RefusedEndpointError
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


@pytest.mark.parametrize(
    ("is_silent", "is_new", "error"),
    [
        (True, False, None),
        (True, True, PeerError),
        (False, True, RefusedEndpointError),
        (False, False, RefusedEndpointError),
    ],
)
async def test_a_discovered_endpoint_must_report_its_cluster_but_may_fall_silent_later(
    is_silent, is_new, error, monkeypatch
) -> None:
    """Only a refusal counts as knowledge about the endpoint, which is then dialled more rarely."""
    info = EndpointInfo(problem="unhealthy", is_silent=is_silent)

    async def probe(connection, mark):
        return info

    monkeypatch.setattr(connecting, "probe_endpoint", probe)
    connector = EndpointConnector(EndpointRule(cluster_id=1), NO_TLS, ClientConnection, Flusher(), 1.0, 0.0, b"mark")
    try:
        result = await connector.probe_connection(SimpleNamespace(target=parse_url("http://a:1")), is_new=is_new)
    except PeerError as raised:
        result = type(raised)
    assert result == (error or info)


async def test_a_learner_that_cannot_report_its_cluster_is_refused_without_an_error_in_the_log(monkeypatch) -> None:
    """With authentication, that is true of every learner, so it happens whenever a member is added."""

    async def probe(connection, mark):
        return EndpointInfo(problem=A_LEARNER)

    monkeypatch.setattr(connecting, "probe_endpoint", probe)
    connector = EndpointConnector(EndpointRule(cluster_id=1), NO_TLS, ClientConnection, Flusher(), 1.0, 0.0, b"mark")
    with capture_logs() as records, pytest.raises(RefusedEndpointError, match=A_LEARNER):
        await connector.probe_connection(SimpleNamespace(target=parse_url("http://a:1")), is_new=True)
    assert records == []
