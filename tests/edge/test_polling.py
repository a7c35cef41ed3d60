"""`Polling` calls the callback of each readable socket until the socket is forgotten."""

import contextlib
import socket
from collections.abc import Callable

import pytest
import trio
import trio.testing

from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling


def pair() -> tuple[socket.socket, socket.socket]:
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    return ours, theirs


def reading(sock: socket.socket, heard: list[bytes]) -> Callable[[], None]:
    """Return a callback that reads three bytes at a time and records them."""
    return lambda: heard.append(sock.recv(3))


@pytest.fixture
async def polling(nursery: trio.Nursery) -> Polling:
    polling = Polling(Flusher())
    nursery.start_soon(polling.run)
    return polling


async def test_a_watcher_is_called_until_it_has_read_everything(polling: Polling) -> None:
    ours, theirs = pair()
    heard: list[bytes] = []
    polling.watch(ours, reading(ours, heard))
    theirs.send(b"abcde")  # needs two reads, so the callback runs again
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == [b"abc", b"de"]
    theirs.send(b"f")
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == [b"abc", b"de", b"f"]


async def test_a_watcher_is_notified_of_eof(polling: Polling) -> None:
    ours, theirs = pair()
    heard: list[bytes] = []

    def read() -> None:
        heard.append(ours.recv(3))
        polling.forget(ours)

    polling.watch(ours, read)
    theirs.close()
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == [b""], "called once: it has been forgotten then"


async def test_a_forgotten_socket_can_be_watched_again(polling: Polling) -> None:
    ours, theirs = pair()
    heard: list[bytes] = []
    polling.watch(ours, reading(ours, heard))
    polling.forget(ours)
    polling.forget(ours)  # a no-op
    theirs.send(b"x")
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == []
    polling.watch(ours, reading(ours, heard))
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == [b"x"]


async def test_a_watcher_closed_by_another_in_the_same_iteration_is_not_called(polling: Polling) -> None:
    """Both sockets are readable, and the first callback closes the other socket."""
    pairs = [pair(), pair()]
    called: list[int] = []

    def watcher(number: int) -> Callable[[], None]:
        ours, other = pairs[number][0], pairs[1 - number][0]

        def on_readable() -> None:
            called.append(number)
            ours.recv(1)
            polling.forget(other)
            other.close()

        return on_readable

    for _, theirs in pairs:
        theirs.send(b"x")
    for number in range(2):
        polling.watch(pairs[number][0], watcher(number))
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert len(called) == 1


async def test_a_closed_socket_is_not_watched(polling: Polling) -> None:
    ours, _ = pair()
    ours.close()
    with pytest.raises(trio.ClosedResourceError):
        polling.watch(ours, lambda: None)
    polling.forget(ours)  # a no-op


async def test_nothing_is_watched_when_polling_has_ended() -> None:
    polling, (ours, theirs) = Polling(Flusher()), pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(polling.run)
        polling.watch(ours, lambda: None)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    with pytest.raises(trio.ClosedResourceError):
        polling.watch(theirs, lambda: None)
    polling.forget(ours)  # a no-op


async def test_a_second_user_takes_over_when_the_first_one_ends(nursery: trio.Nursery) -> None:
    polling, (ours, theirs), heard = Polling(Flusher()), pair(), list[bytes]()
    polling.watch(ours, reading(ours, heard))
    async with trio.open_nursery() as first:
        first.start_soon(polling.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(polling.run)
        await trio.testing.wait_all_tasks_blocked()
        first.cancel_scope.cancel()
    theirs.send(b"x")
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == [b"x"]


async def test_an_urgent_socket_does_not_wait_behind_a_backlog(nursery: trio.Nursery) -> None:
    polling, pairs, heard = Polling(Flusher(), reads_per_round=2), [pair() for _ in range(10)], list[bytes]()
    for ours, theirs in pairs:
        polling.watch(ours, reading(ours, heard))
        theirs.send(b"x")
    urgent, sender = pair()

    def read_urgent() -> None:
        with contextlib.suppress(BlockingIOError):
            heard.append(urgent.recv(1))

    polling.watch(urgent, read_urgent, is_urgent=True)
    sender.send(b"!")
    nursery.start_soon(polling.run)
    await trio.testing.wait_all_tasks_blocked(0.01)
    assert heard == [b"x"] * 2 + [b"!"] + [b"x"] * 8


async def test_a_busy_socket_alternates_with_a_runnable_task(polling: Polling) -> None:
    (ours, theirs), notes = pair(), list[str]()
    theirs.send(b"x")
    polling.watch(ours, lambda: notes.append("r"))  # It never reads, so the socket stays readable.
    for _ in range(20):
        await trio.lowlevel.checkpoint()
        notes.append("t")
    polling.forget(ours)
    assert "rrr" not in "".join(notes)
    assert notes.count("r") >= 15
