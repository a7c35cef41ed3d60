"""Configurations with which a proxy refuses to start."""

from __future__ import annotations

import socket

import pytest

from dualmode.errors import StartError
from dualmode.proxy.endpoints.same_address import refuse_loops
from dualmode.proxy.start import run
from dualmode.urls import parse_url
from tests.proxy.settings import proxy_settings


@pytest.mark.parametrize(
    ("endpoint", "listener", "is_loop"),
    [
        ("http://127.0.0.1:23790", "http://127.0.0.1:23790", True),
        ("http://localhost:23790", "http://127.0.0.1:23790", True),
        ("https://127.0.0.1:23790", "http://localhost:23790", True),
        ("http://127.0.0.2:23790", "http://0.0.0.0:23790", True),
        ("http://127.0.0.1:23791", "http://127.0.0.1:23790", False),
        ("http://127.0.0.2:23790", "http://127.0.0.1:23790", False),
        ("http://192.0.2.1:23790", "http://0.0.0.0:23790", False),
        ("http://name.invalid:23790", "http://0.0.0.0:23790", False),
        ("unix:///run/a", "unix:///run/a", True),
        ("unixs:///run/a", "unix:///run/a", True),
        ("unix:///run/a", "unix:///run/b", False),
        ("unix://localhost:23790", "http://localhost:23790", False),
    ],
)
async def test_an_endpoint_that_is_the_proxy_itself_is_refused(endpoint: str, listener: str, is_loop: bool) -> None:
    async def resolve(host: str, port: int, **_: object) -> list[object]:
        if host.endswith(".invalid"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        found = ["127.0.0.1", "::1"] if host == "localhost" else [host]
        return [(0, 0, 0, "", (address, port)) for address in found]

    urls = [parse_url("http://192.0.2.9:1"), parse_url(endpoint)], [parse_url(listener)]
    if not is_loop:
        await refuse_loops(*urls, resolve)
        return
    with pytest.raises(StartError) as raised:
        await refuse_loops(*urls, resolve)
    assert str(raised.value) == f"endpoint {endpoint} is this proxy's own listen address ({listener})"


async def test_a_proxy_that_is_its_own_endpoint_fails_before_it_listens() -> None:
    settings = proxy_settings("--listen-client-urls=http://127.0.0.1:23790", "--endpoints=http://localhost:23790")
    with pytest.raises(StartError, match="endpoint http://localhost:23790 is this proxy's own listen address"):
        await run(settings, ready=lambda: None)
