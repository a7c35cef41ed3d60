"""Does: tells the connections of a server that their sockets have bytes, many of them in one turn of the loop.

trio's own way to wait for a socket is a registration with the kernel, a task that wakes and another registration for
every single read, which together cost more than most requests. Here all sockets stay registered in one epoll set of our
own. A set is itself a descriptor that one can wait for: one task does, and then calls whoever has something to read. So
a connection needs no task.

A way around trio's loop costs as much as a small read. So while all who asked were answered at once, and no task has
got anything to do, it is looked right here whether somebody has asked again. A client that is alone and does one thing
after the other will ask again, which is waited for, asleep. Not for long, since the results of threads and peers wait
too, and where it is in vain it is soon given up, and tried again now and then.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable
from typing import Final

import trio

#: Connections read from before other tasks get their turn. More of them share a write to the log, fewer wait less.
READS_PER_TURN: Final = 256
#: How long the loop stands still for the next request of a client that is alone and was just answered: longer than one
#: on the same machine takes to ask again, and the kernel knows no shorter sleep here. And from when on other tasks get
#: their turn in any case.
NEXT_REQUEST_SECONDS: Final = 0.001
POLLING_TURN_SECONDS: Final = 0.001
#: What the kernel tells of a peer that has closed its half, also while there is something to read before its end.
_PEER_ENDED: Final[int] = select.EPOLLRDHUP
#: After waiting in vain that many requests at most are not waited for.
NEXT_REQUESTS_SKIPPED: Final = 64


class WaitHeuristic:
    """Asked at each chance to wait. After a vain wait twice as many chances are let pass as after the one before, up to
    `limit`; one that was worth it makes good for all."""

    __slots__ = ("_limit", "_next", "_passing")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._passing = 0
        self._next = min(1, limit)

    def allows(self) -> bool:
        """Whether to take this chance."""
        if self._passing:
            self._passing -= 1
            return False
        return True

    def note(self, has_come: bool) -> None:
        """What came of a wait."""
        if has_come:
            self._next = min(1, self._limit)
        else:
            self._passing, self._next = self._next, min(2 * self._next, self._limit)


class Polling:
    """One per server; `run` is its task."""

    def __init__(
        self,
        most_skipped: int = NEXT_REQUESTS_SKIPPED,
        make_epoll: Callable[[], select.epoll] = select.epoll,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._clock = clock
        self._epoll = make_epoll()
        self._watchers: dict[int, Callable[[], None]] = {}
        #: Connections of this turn whose clients have asked for one thing and have their answer; they count themselves.
        self.answered = 0
        #: Whether the peer of whoever is called now has closed its half.
        self.has_peer_ended = False
        #: Which descriptor had something to read last, -1 when it was several; and whether it had the time before, too.
        self._last_reader = -1
        self._is_alone = False
        self._heuristic = WaitHeuristic(most_skipped)

    async def run(self) -> None:
        """Works until cancelled."""
        try:
            while True:
                await trio.lowlevel.wait_readable(self._epoll.fileno())
                ready = self._epoll.poll(0, READS_PER_TURN)
                while self._turn(ready):
                    await trio.lowlevel.checkpoint()
                    ready = self._next_requests()
        finally:
            self._epoll.close()

    def _turn(self, ready: list[tuple[int, int]]) -> bool:
        """Whether the next one is to follow as soon as other tasks have had theirs: a client that is alone has its
        answer, and will ask again."""
        until = self._clock() + POLLING_TURN_SECONDS
        while self._call(ready):
            if self._clock() >= until:
                return self._is_alone
            ready = self._next_requests()
        return False

    def _call(self, ready: list[tuple[int, int]]) -> bool:
        """Whether all of them were answered."""
        if not ready:
            return False
        self.answered = 0
        reader, watchers = ready[0][0] if len(ready) == 1 else -1, self._watchers
        self._is_alone = reader == self._last_reader != -1
        self._last_reader = reader
        for descriptor, events in ready:
            on_readable = watchers.get(descriptor)
            if on_readable is not None:  # else one before it in this turn has ended it
                self.has_peer_ended = events & _PEER_ENDED != 0
                on_readable()
        return len(ready) == self.answered

    def _next_requests(self) -> list[tuple[int, int]]:
        """What has come since, or comes within a moment."""
        if not self._is_alone or not self._heuristic.allows():
            return self._epoll.poll(0, READS_PER_TURN)
        ready = self._epoll.poll(NEXT_REQUEST_SECONDS, READS_PER_TURN)
        self._heuristic.note(has_come=bool(ready))
        return ready

    def watch(self, sock: socket.socket, on_readable: Callable[[], None]) -> None:
        """Calls `on_readable` whenever there is something to read, also the peer's end or an error, until `forget`.

        It must neither block nor raise, and should read: it is called again while bytes are left. Raises OSError when
        the kernel has no room, and `trio.ClosedResourceError` when the socket is closed or `run` has ended.
        """
        descriptor = sock.fileno()
        if descriptor < 0 or self._epoll.closed:
            raise trio.ClosedResourceError
        self._epoll.register(descriptor, select.EPOLLIN | _PEER_ENDED)
        self._watchers[descriptor] = on_readable

    def forget(self, sock: socket.socket, is_closing: bool = False) -> None:
        """Ends `watch`, if it is on. To be called before a socket is closed: the kernel then takes it out by itself."""
        descriptor = sock.fileno()
        if self._watchers.pop(descriptor, None) is not None and not is_closing and not self._epoll.closed:
            self._epoll.unregister(descriptor)
