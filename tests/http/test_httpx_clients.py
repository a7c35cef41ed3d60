"""The sockets of the httpx clients."""

from __future__ import annotations

import socket

import httpx
import pytest
import trio

from dualmode.http import httpx_clients
from dualmode.http.httpx_clients import new_client


async def test_a_connection_is_probed_while_it_waits() -> None:
    """A peer that loses power while it installs a snapshot leaves the sender with a connection that only looks open."""

    async def respond(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        await trio.sleep_forever()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with trio.open_nursery() as nursery, new_client(False, timeout=30) as client:
        nursery.start_soon(trio.serve_listeners, respond, [listener])
        response = await client.get(f"http://127.0.0.1:{listener.socket.getsockname()[1]}/")
        connection = response.extensions["network_stream"].get_extra_info("socket")
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("host", "expected"), [("[fe80::1%25lo]", "fe80::1%lo"), ("[::1]", "::1"), ("a", "a")])
async def test_a_request_reaches_the_transport_with_its_zone_decoded_whatever_the_environment(
    monkeypatch, host, expected
):
    """The transport is a mock, so nothing is sent."""
    transport = httpx.MockTransport(lambda request: httpx.Response(200, text=request.url.host))
    monkeypatch.setattr(httpx_clients, "new_transport", lambda *_, **__: transport)
    async with httpx_clients.new_client(None, timeout=1) as client:
        assert (await client.get(f"http://{host}:2380/")).text == expected
        assert not client.trust_env


@pytest.mark.parametrize("seconds", [None, 30])
async def test_a_request_has_the_given_timeout_and_not_the_default_of_httpx(seconds):
    async with new_client(False, timeout=seconds) as client:
        assert client.timeout == httpx.Timeout(seconds)
