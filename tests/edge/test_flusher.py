"""When marked connections are flushed."""

import trio
import trio.testing

from dualmode.edge.flusher import CONNECTIONS_PER_FLUSH, Flusher


class RecordingConnection:
    """A connection that records its flushes."""

    def __init__(self, name: str, flushed: list[str]) -> None:
        self.name, self.flushed, self.is_dirty = name, flushed, False

    def flush(self) -> None:
        self.is_dirty = False
        self.flushed.append(self.name)


async def test_a_connection_is_flushed_once_however_often_it_is_marked() -> None:
    """`mark` notes that a connection has output to write. Leaving `with flusher` writes it."""
    flushed: list[str] = []
    flusher, a, b = Flusher(), RecordingConnection("a", flushed), RecordingConnection("b", flushed)
    with flusher:
        for connection in (a, b, a, a, b):
            flusher.mark(connection)
        assert flushed == []
    assert flushed == ["a", "b"]
    flusher.flush()
    assert flushed == ["a", "b"]


async def test_a_connection_marked_by_a_task_is_flushed_after_the_iteration(nursery: trio.Nursery) -> None:
    """`mark` notes that a connection has output. A background task writes it once the marking task has yielded."""
    flushed: list[str] = []
    flusher, a = Flusher(), RecordingConnection("a", flushed)
    flusher.start(nursery)
    flusher.start(nursery)  # a second start does nothing
    await trio.testing.wait_all_tasks_blocked()
    for _ in range(3):
        flusher.mark(a)
        flusher.mark(a)
        assert flushed == []
        await trio.testing.wait_all_tasks_blocked()
        assert flushed == ["a"]
        flushed.clear()


async def test_a_connection_marked_before_the_background_task_starts_is_flushed(nursery: trio.Nursery) -> None:
    flushed: list[str] = []
    flusher, a = Flusher(), RecordingConnection("a", flushed)
    flusher.start(nursery)
    flusher.mark(a)
    await trio.testing.wait_all_tasks_blocked()
    assert flushed == ["a"]


async def test_a_connection_flushed_by_a_with_block_is_not_flushed_again_by_the_background_task(
    nursery: trio.Nursery,
) -> None:
    flushed: list[str] = []
    flusher, a = Flusher(), RecordingConnection("a", flushed)
    flusher.start(nursery)
    await trio.testing.wait_all_tasks_blocked()
    with flusher:
        flusher.mark(a)
    assert flushed == ["a"]
    await trio.testing.wait_all_tasks_blocked()
    assert flushed == ["a"]


async def test_a_connection_marked_during_a_flush_is_flushed_too() -> None:
    flushed: list[str] = []
    flusher, b = Flusher(), RecordingConnection("b", flushed)

    class Chained(RecordingConnection):
        def flush(self) -> None:
            super().flush()
            flusher.mark(b)

    flusher.mark(Chained("a", flushed))
    flusher.flush()
    assert flushed == ["a", "b"]


async def test_a_with_block_flushes_even_when_it_raises() -> None:
    flushed: list[str] = []
    flusher, a = Flusher(), RecordingConnection("a", flushed)
    try:
        with flusher:
            flusher.mark(a)
            raise ValueError
    except ValueError:
        pass
    assert flushed == ["a"]
    assert not flusher.is_gathering


async def test_a_flusher_can_be_started_again_after_its_nursery() -> None:
    flushed: list[str] = []
    flusher, a = Flusher(), RecordingConnection("a", flushed)
    for _ in range(2):
        async with trio.open_nursery() as nursery:
            flusher.start(nursery)
            flusher.mark(a)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert flushed == ["a", "a"]


def test_a_deferred_callback_runs_once_at_the_end_of_a_round_of_socket_reads() -> None:
    """A round is one pass over the readable sockets. Outside a round, `call_at_end` declines the callback."""
    flusher, calls = Flusher(), list[str]()
    assert not flusher.read_rounds.call_at_end(lambda: calls.append("outside"))
    for _ in range(2):
        flusher.begin_round()
        if not calls:
            assert flusher.read_rounds.call_at_end(lambda: calls.append("inside"))
            assert calls == []
        flusher.end_round()
    assert calls == ["inside"]


def test_each_deferred_callback_runs_once_however_often_it_was_requested() -> None:
    """Callbacks wait for the end of a round of socket reads. Each list loses one item, so each `pop` ran once."""
    flusher, first, second = Flusher(), [1, 2, 3], [1, 2, 3]
    flusher.begin_round()
    for callback in (first.pop, second.pop, first.pop):
        flusher.read_rounds.call_at_end(callback)
    flusher.end_round()
    assert first == second == [1, 2]


def test_the_output_of_a_read_is_flushed_immediately_outside_a_round_of_socket_reads() -> None:
    """`one_read` wraps the handling of one socket read. No pass over several sockets (a round) is in progress."""
    flushed: list[str] = []
    flusher = Flusher()
    with flusher.one_read:
        flusher.mark(RecordingConnection("a", flushed))
    assert flushed == ["a"]


def test_a_round_of_socket_reads_flushes_connections_in_groups_and_the_rest_before_its_callback() -> None:
    """The callback may sync the disk, and finished responses must not wait for that."""
    flushed: list[str] = []
    flusher = Flusher()
    names = [str(number) for number in range(CONNECTIONS_PER_FLUSH + 2)]
    flusher.begin_round()
    flusher.read_rounds.call_at_end(lambda: flushed.append("callback"))
    for count, name in enumerate(names, 1):
        with flusher.one_read:
            flusher.mark(RecordingConnection(name, flushed))
        assert not flusher.is_gathering
        assert flushed == ([] if count < CONNECTIONS_PER_FLUSH else names[:CONNECTIONS_PER_FLUSH])
    flusher.end_round()
    assert flushed == [*names, "callback"]
