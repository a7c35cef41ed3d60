"""When marked connections are flushed."""

import pytest
import trio
import trio.testing

from dualmode.edge.connection import LONG_ANSWER_BYTES
from dualmode.edge.flusher import Flusher
from dualmode.edge.mux import MuxBuilder
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link
from tests.edge.peers import dial, serving
from tests.edge.toy import OK, Whole


class Recorder:
    """A connection that notes its flushes."""

    def __init__(self, name: str, notes: list[str]) -> None:
        self.name, self.notes, self.is_dirty = name, notes, False

    def flush(self) -> None:
        self.is_dirty = False
        self.notes.append(self.name)

    def send_now(self) -> None:
        self.notes.append(f"{self.name} now")


async def test_what_leaves_early_is_flushed_all_the_same() -> None:
    notes: list[str] = []
    flusher, a, b = Flusher(), Recorder("a", notes), Recorder("b", notes)
    with flusher:
        flusher.mark(a)
        flusher.send_now()
        flusher.mark(b)
        flusher.mark(a)
    assert notes == ["a now", "a", "b"]


async def test_a_connection_is_flushed_once_however_often_it_is_marked() -> None:
    notes: list[str] = []
    flusher, a, b = Flusher(), Recorder("a", notes), Recorder("b", notes)
    with flusher:
        for connection in (a, b, a, a, b):
            flusher.mark(connection)
        assert notes == []
    assert notes == ["a", "b"]
    flusher.flush()
    assert notes == ["a", "b"]


async def test_what_a_task_marks_leaves_when_the_turn_is_over(nursery: trio.Nursery) -> None:
    notes: list[str] = []
    flusher, a = Flusher(), Recorder("a", notes)
    flusher.start(nursery)
    flusher.start(nursery)  # a second start does nothing
    await trio.testing.wait_all_tasks_blocked()
    for _ in range(3):
        flusher.mark(a)
        flusher.mark(a)
        assert notes == []
        await trio.testing.wait_all_tasks_blocked()
        assert notes == ["a"]
        notes.clear()


async def test_what_was_marked_before_the_task_ran_is_not_forgotten(nursery: trio.Nursery) -> None:
    notes: list[str] = []
    flusher, a = Flusher(), Recorder("a", notes)
    flusher.start(nursery)
    flusher.mark(a)
    await trio.testing.wait_all_tasks_blocked()
    assert notes == ["a"]


async def test_gathering_does_not_wake_the_task(nursery: trio.Nursery) -> None:
    notes: list[str] = []
    flusher, a = Flusher(), Recorder("a", notes)
    flusher.start(nursery)
    await trio.testing.wait_all_tasks_blocked()
    with flusher:
        flusher.mark(a)
    assert notes == ["a"]
    await trio.testing.wait_all_tasks_blocked()
    assert notes == ["a"]


async def test_what_a_flush_marks_is_flushed_too() -> None:
    notes: list[str] = []
    flusher, b = Flusher(), Recorder("b", notes)

    class Chained(Recorder):
        def flush(self) -> None:
            super().flush()
            flusher.mark(b)

    flusher.mark(Chained("a", notes))
    flusher.flush()
    assert notes == ["a", "b"]


async def test_the_block_flushes_even_when_it_raises() -> None:
    notes: list[str] = []
    flusher, a = Flusher(), Recorder("a", notes)
    try:
        with flusher:
            flusher.mark(a)
            raise ValueError
    except ValueError:
        pass
    assert notes == ["a"]
    assert not flusher.is_gathering


async def test_a_flusher_can_be_started_again_after_its_nursery() -> None:
    notes: list[str] = []
    flusher, a = Flusher(), Recorder("a", notes)
    for _ in range(2):
        async with trio.open_nursery() as nursery:
            flusher.start(nursery)
            flusher.mark(a)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert notes == ["a", "a"]


@pytest.mark.parametrize("size_bytes", [5, LONG_ANSWER_BYTES])
async def test_what_is_answered_after_the_flusher_fell_silent_does_not_leave(size_bytes: int) -> None:
    answered = trio.Event()

    def answer(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        server.flusher.is_silent = True
        link.respond(stream_id, OK, bytes(size_bytes))
        answered.set()

    async with serving(MuxBuilder().path(b"/", Whole(answer)).build()) as (server, address):
        client = await dial(address)
        await client.send_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n")
        await answered.wait()
    assert await client.receive_some() == b""
