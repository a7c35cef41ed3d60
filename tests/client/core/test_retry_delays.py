"""The endpoints that a failing call tries, and the pauses between its attempts."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import ServerEndpoint
from dualmode.client.status import UNSENT, CallError
from dualmode.errors import Code
from dualmode.urls import parse_address

REFUSED = "connection refused"


class FailingLink:
    """A link whose calls fail with `messages` before they are sent, and then succeed. Its pauses take no time."""

    is_closed = False

    def __init__(self, messages: list[str]) -> None:
        self._messages = iter(messages)
        #: The port of each attempt, and the seconds of each pause.
        self.steps: list[int | float] = []

    async def pause(self, seconds: float) -> None:
        self.steps.append(seconds)

    async def unary(self, server: ServerEndpoint, *_: object) -> bytes:
        self.steps.append(server.url.port)
        with suppress(StopIteration):
            raise CallError(Code.UNAVAILABLE, next(self._messages), may_have_left=False)
        return b"done"


@pytest.mark.parametrize(
    ("ports", "messages", "steps"),
    [
        ([7], [REFUSED] * 7, [7, 0.05, 7, 0.1, 7, 0.2, 7, 0.4, 7, 0.8, 7, 1.0, 7, 1.0, 7]),
        ([7, 8, 9], [REFUSED] * 7, [7, 8, 9, 0.05, 7, 8, 9, 0.1, 7, 8]),
        ([7], [UNSENT] * 4, [7, 0.05, 7, 0.05, 7, 0.05, 7, 0.05, 7]),
        ([7, 8], [UNSENT] * 5, [7, 8, 0.05, 7, 8, 0.05, 7, 8]),
        ([7], [REFUSED, REFUSED, UNSENT, REFUSED], [7, 0.05, 7, 0.1, 7, 0.05, 7, 0.2, 7]),
    ],
)
def test_a_call_pauses_after_each_round_and_backs_off_unless_a_proxy_has_held_it(ports, messages, steps, monkeypatch):
    monkeypatch.setattr("dualmode.client.core.cluster.jitter", lambda: 1.0)
    link = FailingLink(messages)
    endpoints = [ServerEndpoint(parse_address(f"http://127.0.0.1:{port}"), None) for port in ports]
    assert asyncio.run(Cluster(link, endpoints, "", "", 600).call_raw("/write", b"")) == b"done"
    assert link.steps == pytest.approx(steps)
