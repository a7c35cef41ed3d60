"""TCP relays in front of the peer ports of a cluster, which can isolate one member from the others.

A thread with its own event loop forwards the bytes. Connections may be encrypted, so the member that opened one is
identified by asking the kernel which process owns the socket. That is slow on a machine with many connections, so it is
done only while a member is isolated, and never on the loop.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from dualmode.embed.ports import Port

_CHUNK_BYTES: Final = 256 * 1024


@dataclass(slots=True, eq=False)
class _Connection:
    """One relayed connection."""

    destination: str
    #: The local and the remote port, as the member that opened the connection sees them.
    ports: tuple[int, int]
    writers: tuple[asyncio.StreamWriter, asyncio.StreamWriter]
    is_cut: bool = False
    #: The member that opened it, "" for one that the isolation does not name, or None before the lookup.
    origin: str | None = None

    def abort(self) -> None:
        for writer in self.writers:
            _abort_stream(writer)


class Relays:
    """One relay for each member, each on its own port."""

    def __init__(self, pids: Callable[[], dict[str, int]], *, is_silent: bool = False) -> None:
        """Start the thread. `pids` returns the process of each member, by name.

        The connections of an isolated member are reset. With `is_silent` they stay open until `heal` and their bytes
        are discarded, as behind a broken switch.
        """
        self._pids = pids
        self._is_silent = is_silent
        self._owner_pid = os.getpid()
        self._ports: list[Port] = []
        #: The members that each isolated member still reaches.
        self._isolated: dict[str, tuple[str, ...]] = {}
        self._connections: set[_Connection] = set()
        self._lookup_lock = asyncio.Lock()
        #: For each member, the ports of its relay and of the member itself.
        self._routes: dict[str, tuple[int, int]] = {}
        #: The listeners of the relays that accept connections.
        self._listeners: dict[str, socket.socket] = {}
        #: The task of each connection, to which the loop keeps only a weak reference.
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop = asyncio.SelectorEventLoop()  # The program's policy may choose a loop that raises other errors.
        self._thread = threading.Thread(target=self._loop.run_forever, name="dualmode relays", daemon=True)
        self._thread.start()

    def open(self, name: str, port: int, scheme: str = "http") -> str:
        """Add a relay to the member `name`, which listens on `port`, and return the URL of the relay."""
        reserved = Port()
        self._ports.append(reserved)
        self._routes[name] = reserved.number, port
        self.set_listening(name, True)
        return reserved.url(scheme)

    def set_listening(self, name: str, is_listening: bool) -> None:
        """Make the relay of the member `name` accept or refuse new connections. This does nothing after `close`.

        Members tell a crash from a freeze by the refusal, and elect a leader without waiting for the timeout.
        """
        if not self._loop.is_closed():
            self._run(partial(self._listen if is_listening else self._stop_listening, name))

    def isolate(self, name: str, *, still_reaches: tuple[str, ...] = ()) -> None:
        """Stop all traffic to and from the member `name`, except that with the members in `still_reaches`."""
        # From here on, new connections check for themselves.
        self._run(lambda: self._isolated.update({name: still_reaches}))
        owners = connection_owners(self._pids())

        def drop_existing() -> None:
            for connection in self._connections:
                if self._separates(connection.destination, owners.get(connection.ports, "")):
                    self._abort(connection)

        self._run(drop_existing)

    def is_isolated(self, name: str) -> bool:
        """Return whether the member `name` is isolated."""
        return name in self._isolated

    def heal(self) -> None:
        """End all isolation. Connections that have lost bytes are reset."""

        def reset_cut_connections() -> None:
            self._isolated.clear()
            for connection in self._connections:
                if connection.is_cut:
                    connection.abort()

        self._run(reset_cut_connections)

    def close(self) -> None:
        """Stop the thread. This does nothing the second time, or in a forked child."""
        if os.getpid() != self._owner_pid or self._loop.is_closed():
            return
        for name in self._routes:
            self.set_listening(name, False)
        asyncio.run_coroutine_threadsafe(_cancel_other_tasks(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        for port in self._ports:
            port.release()

    def _run(self, action: Callable[[], object]) -> None:
        if os.getpid() != self._owner_pid:
            raise RuntimeError(f"the cluster belongs to process {self._owner_pid}, which this one was forked from")
        if self._loop.is_closed():
            raise RuntimeError("the cluster is closed: create a new one")

        async def act() -> None:
            action()

        asyncio.run_coroutine_threadsafe(act(), self._loop).result()

    def _listen(self, name: str) -> None:
        # An `asyncio.Server` takes several steps to accept a connection. If it is closed in between, it leaves the
        # socket open, and its finalizer fails in whichever test is running by then.
        if name not in self._listeners:
            listener = self._listeners[name] = socket.create_server(("127.0.0.1", self._routes[name][0]))
            listener.setblocking(False)
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Accepted sockets inherit this.
            self._loop.add_reader(listener, self._accept, name)

    def _stop_listening(self, name: str) -> None:
        if listener := self._listeners.pop(name, None):
            self._loop.remove_reader(listener)
            _shut_down(listener)
            listener.close()

    def _accept(self, name: str) -> None:
        try:
            accepted, (_, origin_port) = self._listeners[name].accept()
        except OSError:  # If the connection is still waiting, the loop calls this again.
            return
        task = self._loop.create_task(self._relay(name, accepted, origin_port))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: accepted.close())  # The task may be cancelled before its first step.

    def _abort(self, connection: _Connection) -> None:
        connection.is_cut = True
        if not self._is_silent:
            connection.abort()

    def _separates(self, one: str, other: str) -> bool:
        ends = ((one, other), (other, one))
        return any(near in self._isolated and far not in self._isolated[near] for near, far in ends)

    async def _touches_isolated_member(self, connection: _Connection) -> bool:
        if not self._isolated:
            return False
        if self._isolated.get(connection.destination) == ():
            return True
        # One lookup serves all waiting connections. Otherwise the retries of isolated members could arrive faster than
        # they are looked up, and the queue would cut the other members off too.
        async with self._lookup_lock:
            if connection.origin is None:
                waiting = [one for one in self._connections if one.origin is None]
                relevant = set(self._isolated).union(*self._isolated.values())
                pids = {name: pid for name, pid in self._pids().items() if name in relevant}
                owners = await asyncio.to_thread(connection_owners, pids)
                for one in waiting:
                    one.origin = owners.get(one.ports, "")
        return self._separates(connection.destination, connection.origin or "")

    async def _relay(self, name: str, accepted: socket.socket, origin_port: int) -> None:
        relay_port, member_port = self._routes[name]
        with ExitStack() as stack:
            try:
                reader, writer = await asyncio.open_connection(sock=accepted)
                stack.callback(_abort_stream, writer)
                member_reader, member_writer = await asyncio.open_connection("127.0.0.1", member_port)
                stack.callback(_abort_stream, member_writer)
            except OSError:
                return
            connection = _Connection(name, (origin_port, relay_port), (writer, member_writer))
            self._connections.add(connection)
            stack.callback(self._connections.discard, connection)
            if await self._touches_isolated_member(connection):
                self._abort(connection)
            await asyncio.gather(_pipe(connection, reader, member_writer), _pipe(connection, member_reader, writer))


def _shut_down(sock: socket.socket) -> None:
    """Make `sock` unusable. Closing is not enough, because a forked child's copy would keep it open."""
    with suppress(OSError):  # It has been closed already, or is a listener on a system other than Linux.
        sock.shutdown(socket.SHUT_RDWR)


def _abort_stream(writer: asyncio.StreamWriter) -> None:
    _shut_down(writer.get_extra_info("socket"))
    writer.transport.abort()


async def _cancel_other_tasks() -> None:
    others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    await asyncio.sleep(0)  # Let the transports close their sockets.


async def _pipe(connection: _Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Forward one direction of a connection until it is closed."""
    try:
        while data := await reader.read(_CHUNK_BYTES):
            if not connection.is_cut:
                writer.write(data)
                await writer.drain()
        if not connection.is_cut:
            writer.write_eof()
    except OSError:
        if not connection.is_cut:
            connection.abort()


def connection_owners(pids: dict[str, int]) -> dict[tuple[int, int], str]:
    """Map the local and remote port of each TCP connection of the given processes to the name of its process."""
    import psutil

    owners = {}
    for name, pid in pids.items():
        with suppress(psutil.Error):  # The process has exited.
            for connection in psutil.Process(pid).net_connections("tcp4") if pid else ():
                if connection.raddr:
                    owners[connection.laddr.port, connection.raddr.port] = name
    return owners
