"""`IdleWait` sleeps in trio's place only while trio has nothing to do."""

import socket
import threading
from collections.abc import Iterator

import pytest
import trio
import trio.testing

from dualmode.edge.idle_wait import IdleWait

Pair = tuple[socket.socket, socket.socket]


@pytest.fixture
def pair() -> Iterator[Pair]:
    local, remote = socket.socketpair()
    with local, remote:
        yield local, remote


async def test_returns_true_when_the_descriptor_becomes_readable(pair: Pair) -> None:
    """This also fails if a release of trio has moved the internals that `IdleWait` reads."""
    with IdleWait(pair[0].fileno()) as idle:
        await trio.testing.wait_all_tasks_blocked()
        sender = threading.Timer(0.01, pair[1].send, (b"x",))
        sender.start()
        assert idle.wait()
        sender.join()


async def test_returns_false_while_another_task_of_the_same_iteration_is_runnable(pair: Pair) -> None:
    """`wait` may block the thread only if trio has nothing else to run, so only the second task sees the data."""
    pair[1].send(b"x")
    results: list[bool] = []

    async def wait() -> None:
        results.append(idle.wait())

    with IdleWait(pair[0].fileno()) as idle:
        await trio.testing.wait_all_tasks_blocked()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            nursery.start_soon(wait)
    assert results == [False, True]


async def test_returns_false_if_a_task_was_scheduled_before_the_with_block(pair: Pair, nursery: trio.Nursery) -> None:
    """The socket is readable, but False tells the caller to yield to trio first, because a task is runnable."""
    pair[1].send(b"x")
    nursery.start_soon(trio.sleep, 0)
    with IdleWait(pair[0].fileno()) as idle:
        assert not idle.wait()


async def test_returns_false_at_the_next_trio_deadline(pair: Pair) -> None:
    """`wait` blocks the thread on a silent socket, and must hand control back to trio when a timeout is due."""
    with IdleWait(pair[0].fileno()) as idle:
        await trio.testing.wait_all_tasks_blocked()
        with trio.move_on_after(0.01) as scope:  # noqa: ASYNC100 - the deadline is what is tested
            assert not idle.wait()
            assert trio.current_time() < scope.deadline + 30


async def test_returns_false_when_its_task_is_cancelled(pair: Pair) -> None:
    """The socket is readable, but False tells the caller to yield to trio, which delivers the cancellation."""
    pair[1].send(b"x")
    with IdleWait(pair[0].fileno()) as idle, trio.CancelScope() as scope:
        await trio.testing.wait_all_tasks_blocked()
        scope.cancel()
        assert not idle.wait()


async def test_returns_false_when_another_thread_schedules_a_callback(pair: Pair) -> None:
    """`wait` blocks the thread on a silent socket, and must hand control back to trio to run the callback."""
    with IdleWait(pair[0].fileno()) as idle:
        await trio.testing.wait_all_tasks_blocked()
        started_at = trio.current_time()
        caller = threading.Timer(0.01, trio.lowlevel.current_trio_token().run_sync_soon, (lambda: None,))
        caller.start()
        assert not idle.wait()
        assert trio.current_time() < started_at + 30
        caller.join()


async def test_never_sleeps_under_a_mock_clock(pair: Pair, mock_clock: trio.testing.MockClock) -> None:
    """Blocking the thread would wait in real time, so `wait` returns False (yield to trio) even with data ready."""
    pair[1].send(b"x")
    with IdleWait(pair[0].fileno()) as idle:
        await trio.testing.wait_all_tasks_blocked()
        assert not idle.wait()
