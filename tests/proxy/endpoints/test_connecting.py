"""The dial timeout of connections to endpoints."""

from __future__ import annotations

import math

import pytest
import trio
from trio.testing import MockClock

from dualmode.client.allowed_addresses import EndpointRule
from dualmode.edge.flusher import Flusher
from dualmode.errors import PeerError
from dualmode.http.native import ClientConnection
from dualmode.proxy.endpoints.connecting import EndpointConnector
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
