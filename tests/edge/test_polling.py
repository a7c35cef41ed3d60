"""`Polling` calls the callback of each readable socket until the socket is forgotten."""

import contextlib
import socket
from collections.abc import Callable

import pytest
import trio
import trio.testing

from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling


def socket_pair() -> tuple[socket.socket, socket.socket]:
    local, remote = socket.socketpair()
    local.setblocking(False)
    return local, remote


def read_callback(sock: socket.socket, received: list[bytes]) -> Callable[[], None]:
    """Return a callback that reads three bytes at a time and records them."""
    return lambda: received.append(sock.recv(3))


@pytest.fixture
async def polling(nursery: trio.Nursery) -> Polling:
    polling = Polling(Flusher())
    nursery.start_soon(polling.run)
    return polling


async def test_a_watcher_is_called_until_it_has_read_everything(polling: Polling) -> None:
    local, remote = socket_pair()
    received: list[bytes] = []
    polling.watch(local, read_callback(local, received))
    remote.send(b"abcde")  # needs two reads, so the callback runs again
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b"abc", b"de"]
    remote.send(b"f")
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b"abc", b"de", b"f"]


async def test_a_watcher_is_notified_of_eof(polling: Polling) -> None:
    local, remote = socket_pair()
    received: list[bytes] = []

    def read() -> None:
        received.append(local.recv(3))
        polling.forget(local)

    polling.watch(local, read)
    remote.close()
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b""], "the callback is called once, because it forgets the socket"


async def test_a_forgotten_socket_can_be_watched_again(polling: Polling) -> None:
    local, remote = socket_pair()
    received: list[bytes] = []
    polling.watch(local, read_callback(local, received))
    polling.forget(local)
    polling.forget(local)  # a no-op
    remote.send(b"x")
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == []
    polling.watch(local, read_callback(local, received))
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b"x"]


async def test_a_watcher_closed_by_another_in_the_same_iteration_is_not_called(polling: Polling) -> None:
    """Both sockets are readable, and the first callback closes the other socket."""
    pairs = [socket_pair(), socket_pair()]
    called: list[int] = []

    def watcher(number: int) -> Callable[[], None]:
        local, other = pairs[number][0], pairs[1 - number][0]

        def on_readable() -> None:
            called.append(number)
            local.recv(1)
            polling.forget(other)
            other.close()

        return on_readable

    for _, remote in pairs:
        remote.send(b"x")
    for number in range(2):
        polling.watch(pairs[number][0], watcher(number))
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert len(called) == 1


async def test_a_closed_socket_is_not_watched(polling: Polling) -> None:
    local, _ = socket_pair()
    local.close()
    with pytest.raises(trio.ClosedResourceError):
        polling.watch(local, lambda: None)
    polling.forget(local)  # a no-op


async def test_nothing_is_watched_when_polling_has_ended() -> None:
    polling, (local, remote) = Polling(Flusher()), socket_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(polling.run)
        polling.watch(local, lambda: None)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    with pytest.raises(trio.ClosedResourceError):
        polling.watch(remote, lambda: None)
    polling.forget(local)  # a no-op


async def test_a_second_polling_task_takes_over_when_the_first_one_ends(nursery: trio.Nursery) -> None:
    """Two tasks run the same poller. Sockets are still read after the first one is cancelled."""
    polling, (local, remote), received = Polling(Flusher()), socket_pair(), list[bytes]()
    polling.watch(local, read_callback(local, received))
    async with trio.open_nursery() as first:
        first.start_soon(polling.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(polling.run)
        await trio.testing.wait_all_tasks_blocked()
        first.cancel_scope.cancel()
    remote.send(b"x")
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b"x"]


async def test_an_urgent_socket_does_not_wait_behind_a_backlog(nursery: trio.Nursery) -> None:
    """An urgent socket is read after the first batch of 2, although 10 other sockets were readable before it."""
    polling, pairs, received = Polling(Flusher(), reads_per_round=2), [socket_pair() for _ in range(10)], list[bytes]()
    for local, remote in pairs:
        polling.watch(local, read_callback(local, received))
        remote.send(b"x")
    urgent, sender = socket_pair()

    def read_urgent() -> None:
        with contextlib.suppress(BlockingIOError):
            received.append(urgent.recv(1))

    polling.watch(urgent, read_urgent, is_urgent=True)
    sender.send(b"!")
    nursery.start_soon(polling.run)
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b"x"] * 2 + [b"!"] + [b"x"] * 8


async def test_a_busy_socket_alternates_with_a_runnable_task(polling: Polling) -> None:
    (local, remote), order = socket_pair(), list[str]()
    remote.send(b"x")
    polling.watch(local, lambda: order.append("r"))  # It never reads, so the socket stays readable.
    for _ in range(20):
        await trio.lowlevel.checkpoint()
        order.append("t")
    polling.forget(local)
    assert "rrr" not in "".join(order)
    assert order.count("r") >= 15
