"""The endpoints that a failing call tries, and the pauses between its attempts."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import ServerEndpoint
from dualmode.client.status import UNSENT, CallError
from dualmode.errors import NO_LEADER, Code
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


@pytest.mark.parametrize(
    ("first", "code", "flags", "is_replaced"),
    [
        pytest.param(NO_LEADER.message, Code.DEADLINE_EXCEEDED, {}, True, id="an unreachable endpoint"),
        pytest.param(REFUSED, Code.DEADLINE_EXCEEDED, {}, False, id="no member has lacked a leader"),
        pytest.param(NO_LEADER.message, Code.UNAVAILABLE, {"may_have_left": True}, False, id="a write that was sent"),
        pytest.param(NO_LEADER.message, Code.INVALID_ARGUMENT, {}, False, id="a rejection"),
        pytest.param(NO_LEADER.message, Code.DEADLINE_EXCEEDED, {"is_other_cluster": True}, False, id="a stranger"),
    ],
)
def test_a_missing_leader_is_reported_only_instead_of_an_unreachable_endpoint(first, code, flags, is_replaced):
    last = CallError(code, "the last failure", **{"may_have_left": False, **flags})

    class TwoFailures(FailingLink):
        async def unary(self, server: ServerEndpoint, *_: object) -> bytes:
            await super().unary(server)
            raise last

    endpoints = [ServerEndpoint(parse_address(f"http://127.0.0.1:{port}"), None) for port in (7, 8)]
    with pytest.raises(CallError) as caught:
        asyncio.run(Cluster(TwoFailures([first]), endpoints, "", "", 600).call_raw("/write", b""))
    error = caught.value
    if is_replaced:
        assert (error.code, error.message, error.may_have_left) == (Code.UNAVAILABLE, NO_LEADER.message, False)
        assert "The last attempt failed with: the last failure" in error.__notes__
    else:
        assert error is last
