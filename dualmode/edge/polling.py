"""Dispatch of readable sockets to callbacks, many sockets per event-loop iteration.

trio waits for a socket by registering it with the kernel and waking a task for every read, which costs more than most
requests. Here all sockets stay registered in one epoll set, and one task calls the callback of each readable socket, so
a connection needs no task of its own. While no other task has work, that task does not return to trio between rounds
(see `idle_wait`).
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final

import trio

from dualmode.edge.flusher import Flusher
from dualmode.edge.idle_wait import IdleWait
from dualmode.runtime.platform import PEER_CLOSED, READABLE, new_poll_set

#: Sockets read in one round. A larger round shares one WAL write among more requests; a smaller one has less latency.
READS_PER_ROUND: Final = 256


class Polling:
    """An epoll set with a callback for each socket.

    Several servers and the peer transport may share one. Each of them runs `run` for as long as it has sockets here.
    """

    def __init__(self, flusher: Flusher, reads_per_round: int = READS_PER_ROUND) -> None:
        self.flusher = flusher
        self._reads_per_round = reads_per_round
        self._epoll = new_poll_set()
        self._watchers: dict[int, Callable[[], None]] = {}
        self._urgent: set[int] = set()
        self._users = 0
        self._dispatcher = trio.Lock()
        #: Whether the peer of the socket that is being dispatched has closed its half of the connection.
        self.has_peer_ended = False
        #: The trio time at which the current round began.
        self.now = 0.0

    async def run(self) -> None:
        """Dispatch until cancelled.

        Of several concurrent calls, one dispatches and the others stand by. The last one to end closes the set.
        """
        self._users += 1
        try:
            await self._dispatcher.acquire()
            try:
                await self._dispatch_forever()
            finally:
                self._dispatcher.release()
        finally:
            self._users -= 1
            if not self._users:
                self._epoll.close()

    async def _dispatch_forever(self) -> None:
        if self._epoll.closed:
            await trio.sleep_forever()  # The other users have shut down, and `watch` refuses new sockets.
        now = trio.lowlevel.current_clock().current_time
        with IdleWait(self._epoll.fileno()) as idle:
            while True:
                await trio.lowlevel.wait_readable(self._epoll.fileno())
                self._dispatch_round(now())
                while idle.wait():
                    self._dispatch_round(now())

    def _dispatch_round(self, now: float) -> None:
        self.now = now
        flusher, watchers = self.flusher, self._watchers
        ready: list[tuple[int, int]] = self._epoll.poll(0, self._reads_per_round)
        if len(ready) == self._reads_per_round:
            ready += [(descriptor, 0) for descriptor in self._urgent]
        flusher.begin_round()
        for descriptor, events in ready:
            on_readable = watchers.get(descriptor)
            if on_readable is None:
                continue  # An earlier callback of this round has closed the socket.
            self.has_peer_ended = events & PEER_CLOSED != 0
            on_readable()
        flusher.end_round()

    def watch(self, sock: socket.socket, on_readable: Callable[[], None], is_urgent: bool = False) -> None:
        """Call `on_readable` whenever `sock` has data, has been closed by its peer or has failed, until `forget`.

        The callback must neither block nor raise. It is called again while unread data remains. An urgent socket is
        served in every round, however many others are readable, so its callback may find nothing to read.

        Raises OSError if the kernel cannot watch more sockets, and `trio.ClosedResourceError` if the socket is closed
        or `run` has ended.
        """
        descriptor = sock.fileno()
        if descriptor < 0 or self._epoll.closed:
            raise trio.ClosedResourceError
        self._epoll.register(descriptor, READABLE | PEER_CLOSED)
        self._watchers[descriptor] = on_readable
        if is_urgent:
            self._urgent.add(descriptor)

    def forget(self, sock: socket.socket, is_closing: bool = False) -> None:
        """Stop watching `sock`, if it is watched. Call this before closing it.

        With `is_closing`, the socket is left in the epoll set, because closing it removes it.
        """
        descriptor = sock.fileno()
        self._urgent.discard(descriptor)
        if self._watchers.pop(descriptor, None) is not None and not is_closing and not self._epoll.closed:
            self._epoll.unregister(descriptor)
