"""Does: accepts connections, owns them and their tasks, looks after their time, and ends them in order.

One nursery per server holds everything: accept loops, the task that calls connections when they have bytes, the tasks
of streams, writers of slow connections, the ticker. A fault in one connection or route ends that one; only a listener
that fails ends the server.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import trio

from dualmode import limits
from dualmode.edge.admission import host_of
from dualmode.edge.connection import Connection
from dualmode.edge.flusher import Flusher
from dualmode.edge.handshake_queue import HandshakeQueue
from dualmode.edge.listener import Listener
from dualmode.edge.options import ServerOptions
from dualmode.edge.polling import Polling
from dualmode.edge.tls import ServerTls
from dualmode.errors import StartError
from dualmode.http.routing import Mux
from dualmode.runtime import log
from dualmode.runtime.task_owner import TaskOwner
from dualmode.runtime.waking import Signal

#: Connections taken from one listener before others get their turn.
ACCEPTS_PER_TURN: Final = 64
#: Connections without a deadline are looked at in every fourth tick, a quarter of them in each: 10,000 idle connections
#: then cost 2 % of a core, and timers of ten seconds and more do not notice.
TICKS_PER_ROUND: Final = 4

_log = log.get("edge")

#: accept(2) errors that belong to the connection that was to be accepted; the next one may be fine.
_LOST_BEFORE_ACCEPT = {errno.ECONNABORTED, errno.EPROTO, errno.EPERM, errno.ENETDOWN, errno.EHOSTUNREACH}
#: No descriptor or no memory now.
_EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
#: A client that listens has answered our goodbye by then, from far away too. Others (a program without a loop that is
#: busy with something else) would hold up every end of a server.
_GOODBYE_SECONDS: Final = 0.1


class Server:
    """Serves one mux on some listeners. `run` is its task; `close` asks it to end.

    `flusher` may be shared with others on the same loop (other servers, the apply pass).
    """

    def __init__(
        self,
        listeners: Sequence[Listener],
        mux: Mux,
        options: ServerOptions,
        flusher: Flusher | None = None,
        polling: Polling | None = None,
    ) -> None:
        """Raises StartError when TLS is asked for and there is no certificate."""
        for listener in listeners:
            if listener.listen_socket.allows_tls and options.tls is None:
                raise StartError(f"{listener.listen_socket.urls[-1]}: https requires a certificate and a key")
        self.mux = mux
        self.options = options
        self.flusher = flusher or Flusher()
        self.now = trio.current_time
        #: Tells connections that there is something to read.
        self.polling = polling or Polling(self.flusher)
        #: With the address that each came from, as `Admission` counts it.
        self.connections: dict[Connection, str | None] = {}
        self.handshakes = HandshakeQueue()
        #: Plain counter for metrics: accepted since the start.
        self.accepted = 0
        self._listeners = listeners
        self._accepting = trio.CancelScope()
        self._tasks = TaskOwner()
        #: Of all tasks, once there are any.
        self._scope: trio.CancelScope | None = None
        #: A connection is over.
        self._one_less = Signal()

    @property
    def tls(self) -> ServerTls | None:
        return self.options.tls

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves until `close` has done its work. Raises OSError when a listener fails."""
        async with trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            await nursery.start(self._tasks.run, nursery)
            self.flusher.start(nursery)
            nursery.start_soon(self._poll)
            nursery.start_soon(self._tick)
            nursery.start_soon(self.handshakes.run)
            nursery.start_soon(self._accept_on_all)
            task_status.started()

    async def close(self, drain_seconds: float = limits.DRAIN_TIMEOUT_SECONDS) -> None:
        """Stops accepting, lets calls in flight finish for so long, then cuts what is left; `run` returns."""
        self._accepting.cancel()
        with self.flusher:
            for connection in list(self.connections):
                connection.close()
        with trio.move_on_after(drain_seconds):
            while self.connections:
                with trio.move_on_after(_GOODBYE_SECONDS):
                    await self._until_empty()
                with self.flusher:
                    for connection in list(self.connections):
                        connection.leave()
        for connection in list(self.connections):
            connection.cut()
        with trio.move_on_after(self.options.linger_seconds):
            await self._until_empty()
        if self._scope is not None:
            self._scope.cancel()

    async def _poll(self) -> None:
        """Connections live no longer than the task that calls them."""
        try:
            await self.polling.run()
        finally:
            for connection in list(self.connections):
                connection.cut()

    def start_task(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        """Starts a task that lives no longer than the server."""
        self._tasks.start(function, *args)

    def forget(self, connection: Connection) -> None:
        """A connection is over."""
        self.options.admission.leave(self.connections.pop(connection))
        self._one_less.set()

    # --- Accepting -------------------------------------------------------------------------------------------

    async def _accept_on_all(self) -> None:
        with self._accepting:
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(self._accept, listener)

    async def _accept(self, listener: Listener) -> None:
        try:
            while True:
                await self._until_room()
                await trio.lowlevel.wait_readable(listener.sock)
                if not self._accept_some(listener):
                    await trio.sleep(self.options.accept_pause_seconds)
        finally:
            listener.close()  # only now: a socket must not be closed under a task that waits for it

    def _accept_some(self, listener: Listener) -> bool:
        """Takes what is waiting, as far as there is room. False when descriptors have run out."""
        for _ in range(min(ACCEPTS_PER_TURN, self.options.connections - len(self.connections))):
            try:
                sock, address = listener.sock.accept()
            except BlockingIOError:
                return True
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    _log.warning(
                        "cannot accept connections; raise the open file limit (ulimit -n) or free memory",
                        listener=listener.address,
                        error=str(error),
                    )
                    return False
                if error.errno not in _LOST_BEFORE_ACCEPT:
                    raise
            else:
                self._take(listener, sock, address)
        return True

    def _take(self, listener: Listener, sock: socket.socket, address: Any) -> None:
        host = host_of(address)
        refusal = self.options.admission.refusal(host)
        if refusal:
            sock.close()
            self._refused(refusal, listener, address)
            return
        self.accepted += 1
        listen_socket = listener.listen_socket
        connection = Connection(
            self, sock, _address_text(address), listen_socket.allows_plain, listen_socket.allows_tls, self.now()
        )
        self.connections[connection] = host
        self.options.admission.enter(host)
        connection.begin()

    def _refused(self, refusal: str, listener: Listener, address: Any) -> None:
        admission = self.options.admission
        if admission.refuse(self.now()):
            _log.warning(
                "too many connections; closing new ones",
                limit=refusal,
                listener=listener.address,
                client=_address_text(address),
                refused=admission.refused,
            )

    async def _until_room(self) -> None:
        if len(self.connections) >= self.options.connections and not self._one_less.is_awaited:
            _log.warning(
                "too many connections; new ones wait until the open file limit (ulimit -n, LimitNOFILE) permits them",
                limit=self.options.connections,
            )
        while len(self.connections) >= self.options.connections:
            await self._one_less.wait()

    async def _until_empty(self) -> None:
        while self.connections:
            await self._one_less.wait()

    async def _tick(self) -> None:
        turn = 0
        while True:
            await trio.sleep(self.options.tick_seconds)
            now = self.now()
            turn = (turn + 1) % TICKS_PER_ROUND
            with self.flusher:
                for call in self.options.on_tick:
                    try:
                        call(now)
                    except Exception:
                        _log.exception("a timer failed; this is a bug in dualmode, please report it")
                for place, connection in enumerate(list(self.connections)):
                    if connection.is_urgent or place % TICKS_PER_ROUND == turn:
                        connection.tick(now)


async def serve(
    listeners: Sequence[Listener],
    mux: Mux,
    options: ServerOptions,
    *,
    task_status: trio.TaskStatus[Server] = trio.TASK_STATUS_IGNORED,
) -> None:
    """`nursery.start(serve, listeners, mux, options)` gives the running Server."""
    server = Server(listeners, mux, options)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        task_status.started(server)


def _address_text(address: Any) -> str:
    """`host:port`; a unix socket's client has no name."""
    if not isinstance(address, tuple):
        return "@"
    host, port = address[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
