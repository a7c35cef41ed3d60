"""Message-level forwarding: the metadata that is passed on, and retries."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.errors import Code, RpcError
from dualmode.http.interface import ErrorCode
from dualmode.proxy.forwarding.grpc_messages import GatheredResponse, MessageForward
from dualmode.proxy.forwarding.retry_rule import ATTEMPTS
from dualmode.rpc.metadata import CallMetadata
from tests.proxy.fake_upstreams import FakeUpstreams

RANGE, PUT = b"/etcdserverpb.KV/Range", b"/etcdserverpb.KV/Put"
METADATA = CallMetadata(((b"token", b"t"), (b"grpc-timeout", b"5S"), (b"grpc-encoding", b"gzip")))


class Outcome:
    """The result or the error of a task."""

    value: Any = None
    error: RpcError | None = None

    async def capture(self, call: Callable[..., Awaitable[Any]], *args: Any) -> None:
        try:
            self.value = await call(*args)
        except RpcError as error:
            self.error = error


@asynccontextmanager
async def unary_call(upstreams: FakeUpstreams, path: bytes) -> AsyncIterator[Outcome]:
    """Start a unary call, which is finished when the block exits."""
    outcome = Outcome()
    forward = MessageForward(upstreams)  # type: ignore[arg-type]
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(outcome.capture, forward.unary, path, METADATA, b"question")
            await wait_all_tasks_blocked()
            yield outcome
            await wait_all_tasks_blocked()


async def test_metadata_is_forwarded_and_the_response_is_returned() -> None:
    """`unary_call` sends b"question" with a token, a timeout and a `grpc-encoding`, of which the last is dropped."""
    upstreams = FakeUpstreams()
    async with unary_call(upstreams, PUT) as outcome:
        (received,) = upstreams.received
        assert (received.messages, received.is_ended) == ([b"question"], True)
        assert received.head.get(b":path") == PUT
        assert received.head.get(b"token") == b"t"
        assert received.head.get(b"grpc-timeout") == b"5S"
        assert received.head.get(b"grpc-encoding") is None
        assert upstreams.chosen_for == [PUT], "--endpoint-policy must apply to this call"
        received.respond(b"answer")
    assert outcome.value == b"answer"


@pytest.mark.parametrize("path", [RANGE, PUT])
async def test_a_members_error_is_passed_on(path: bytes) -> None:
    """Even UNAVAILABLE is not retried if the member itself returned it."""
    upstreams = FakeUpstreams()
    async with unary_call(upstreams, path) as outcome:
        upstreams.received[0].fail(14, b"etcdserver: no leader")
    assert outcome.error == RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
    assert len(upstreams.received) == 1


@pytest.mark.parametrize(("path", "may_have_left"), [(RANGE, True), (RANGE, False), (PUT, False)])
async def test_a_read_or_an_unsent_write_is_retried_at_the_next_endpoint(path: bytes, may_have_left: bool) -> None:
    """`lose` drops the connection, and `may_have_left` says whether the request may have been sent before.

    `finish_round` reports that the proxy has connected to the next endpoint.
    """
    upstreams = FakeUpstreams()
    async with unary_call(upstreams, path) as outcome:
        upstreams.is_available = False
        upstreams.received[0].lose(may_have_left)
        await wait_all_tasks_blocked()
        assert len(upstreams.received) == 1
        upstreams.is_available = True
        upstreams.finish_round()
        await wait_all_tasks_blocked()
        assert upstreams.received[1].messages == [b"question"]
        assert upstreams.attempts == [1, 2]
        upstreams.received[1].respond(b"answer")
    assert outcome.value == b"answer"


async def test_a_write_that_may_have_been_sent_is_not_retried() -> None:
    upstreams = FakeUpstreams()
    async with unary_call(upstreams, PUT) as outcome:
        upstreams.received[0].lose(may_have_left=True)
    assert outcome.error == RpcError(Code.UNAVAILABLE, "the endpoint was lost: connection reset")
    assert len(upstreams.received) == 1


async def test_a_call_is_not_retried_once_its_response_has_started() -> None:
    upstreams = FakeUpstreams()
    async with unary_call(upstreams, RANGE) as outcome:
        upstreams.received[0].sink.on_head(200, ())
        upstreams.received[0].lose(may_have_left=True)
    assert outcome.error is not None
    assert len(upstreams.received) == 1


async def test_retries_of_a_read_are_limited() -> None:
    upstreams = FakeUpstreams()
    async with unary_call(upstreams, RANGE) as outcome:
        while outcome.error is None:
            upstreams.received[-1].lose(may_have_left=True)
            await wait_all_tasks_blocked()
    assert len(upstreams.received) == ATTEMPTS


async def test_a_call_without_an_endpoint_is_unavailable() -> None:
    upstreams = FakeUpstreams()
    upstreams.is_available = False
    async with unary_call(upstreams, RANGE) as outcome:
        upstreams.finish_round()
    assert outcome.error == RpcError(Code.UNAVAILABLE, "no endpoint is available: nobody is there")


async def test_a_call_waits_for_a_free_stream() -> None:
    upstreams = FakeUpstreams()
    upstreams.can_open_stream = False
    async with unary_call(upstreams, PUT) as outcome:
        assert upstreams.received == []
        upstreams.can_open_stream = True
        for call in upstreams.waiting_for_capacity:
            call()
        await wait_all_tasks_blocked()
        upstreams.received[0].respond(b"answer")
    assert outcome.value == b"answer"


async def test_an_abandoned_call_is_cancelled_at_the_member() -> None:
    upstreams = FakeUpstreams()
    forward = MessageForward(upstreams)  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(forward.unary, PUT, METADATA, b"")
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert upstreams.received[0].reset_code == ErrorCode.CANCEL


async def test_a_stream_is_opened_with_metadata() -> None:
    upstreams = FakeUpstreams()
    with await MessageForward(upstreams).stream(b"/s/m", METADATA) as call:  # type: ignore[arg-type]
        await call.send(b"one")
        received = upstreams.received[0]
        assert (received.messages, received.is_ended) == ([b"one"], False)
        assert received.head.get(b"token") == b"t"
        received.send(b"first")
        assert await call.receive() == b"first"
    assert received.reset_code == ErrorCode.CANCEL


async def test_a_gathered_call_avoids_a_connection_that_a_slow_client_has_reserved(nursery: trio.Nursery) -> None:
    upstreams, other = FakeUpstreams(), FakeUpstreams()
    upstreams.reserve("a slow client")
    upstreams.for_client = lambda first, client, is_bulk: other
    gathered = GatheredResponse(SimpleNamespace(peer=SimpleNamespace(account=None), hold=None))
    nursery.start_soon(MessageForward(upstreams).unary, RANGE, METADATA, b"question", gathered)
    await wait_all_tasks_blocked()
    assert (len(upstreams.received), len(other.received)) == (0, 1)
