"""The server that accepts connections, owns their tasks, drives their timers and shuts them down gracefully.

One nursery holds all tasks of a server: the poller, one for each listener, stream handlers, writers for slow
connections and the ticker. An error in a connection or route closes only that connection or stream. Only a failed
listener stops the server.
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
from dualmode.edge.listener import Listener
from dualmode.edge.options import ServerOptions
from dualmode.edge.polling import Polling
from dualmode.edge.tls import ServerTls
from dualmode.edge.work_queue import WorkQueue
from dualmode.errors import StartError
from dualmode.http.routing import Mux
from dualmode.runtime import conditions, log, periodic
from dualmode.runtime.conditions import Problem
from dualmode.runtime.log_limiter import LogLimiter
from dualmode.runtime.memory_budget import MemoryBudget
from dualmode.runtime.size_classes import UNLIMITED
from dualmode.runtime.task_owner import TaskOwner
from dualmode.runtime.waking import Signal

#: Connections accepted from one listener per event-loop iteration.
ACCEPTS_PER_TURN: Final = 64
#: Each tick checks a quarter of the connections that have no deadline. 10,000 idle connections then cost 2% of a core,
#: and the delay is negligible for timers of ten seconds or more.
TICKS_PER_ROUND: Final = 4

_log = log.get("edge")

#: accept(2) errors that concern only the connection being accepted.
_LOST_BEFORE_ACCEPT = {errno.ECONNABORTED, errno.EPROTO, errno.EPERM, errno.ENETDOWN, errno.EHOSTUNREACH}
_LOST_BEFORE_ACCEPT |= {errno.ECONNRESET, errno.ETIMEDOUT, errno.ENOPROTOOPT, errno.ENETUNREACH, errno.EHOSTDOWN}
#: accept(2) errors that mean the process is out of descriptors or memory.
_EXHAUSTED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
_MORE_DESCRIPTORS: Final = (
    "Stop the clients that leak connections, or raise the open file limit (ulimit -n, LimitNOFILE) and restart."
)
#: How long a shutdown waits for clients to acknowledge GOAWAY. An attentive client responds within this time, and a
#: blocking client that is not reading would otherwise delay every shutdown.
_GOODBYE_SECONDS: Final = 0.1


class Server:
    """A server for one mux on a set of listeners. `run` is its task, and `close` stops it.

    `flusher` may be shared with other servers and with the replica on the same event loop.
    """

    def __init__(
        self,
        listeners: Sequence[Listener],
        mux: Mux,
        options: ServerOptions,
        flusher: Flusher | None = None,
        polling: Polling | None = None,
    ) -> None:
        """Create the server. Raises StartError if a listener accepts TLS but there is no certificate."""
        for listener in listeners:
            if listener.listen_socket.allows_tls and options.tls is None:
                raise StartError(f"{listener.listen_socket.urls[-1]}: https requires a certificate and a key")
        self.mux = mux
        self.options = options
        #: Connections always have an account. Without a budget, it is in one that never fills.
        self.budget = options.budget or MemoryBudget(UNLIMITED)
        self.flusher = flusher or Flusher()
        self.now = trio.current_time
        #: Calls connections when their sockets are readable.
        self.polling = polling or Polling(self.flusher)
        #: The open connections, each with the host that `Admission` counts it under.
        self.connections: dict[Connection, str | None] = {}
        #: The tick of each round at which a connection is checked. It is fixed, so that no check is ever skipped.
        self._turns: dict[Connection, int] = {}
        self._turn = 0
        self.handshakes = WorkQueue()
        #: The connections whose input took too long to handle in one iteration.
        self.backlog = WorkQueue()
        #: The connections whose large output is ready to be written.
        self.writes = WorkQueue()
        #: The number of connections accepted since start-up, for the metrics.
        self.accepted = 0
        self._listeners = listeners
        self._accepting = trio.CancelScope()
        self._tasks = TaskOwner()
        #: The scope of all tasks, once `run` has started.
        self._scope: trio.CancelScope | None = None
        #: Set when a connection closes.
        self._one_less = Signal()
        self._warnings = LogLimiter()

    @property
    def tls(self) -> ServerTls | None:
        return self.options.tls

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until `close` has finished. Raises OSError if a listener fails."""
        async with trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            with trio.CancelScope(shield=True):  # A concurrent `close` must not keep `started` from being called.
                await nursery.start(self._tasks.run, nursery)
            self.flusher.start(nursery)
            nursery.start_soon(self._poll)
            nursery.start_soon(periodic.every, self.options.tick_seconds, self._tick)
            nursery.start_soon(self.handshakes.run)
            nursery.start_soon(self.backlog.run)
            nursery.start_soon(self.writes.run)
            nursery.start_soon(self._accept_on_all)
            task_status.started()

    async def close(self, drain_seconds: float = limits.DRAIN_TIMEOUT_SECONDS) -> None:
        """Stop accepting, give calls in flight `drain_seconds` to finish, and abort the rest. `run` then returns."""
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
            connection.abort()
        with trio.move_on_after(self.options.linger_seconds):
            await self._until_empty()
        if self._scope is not None:
            self._scope.cancel()

    async def _poll(self) -> None:
        """Run the poller, and abort all connections when it stops."""
        try:
            await self.polling.run()
        finally:
            for connection in list(self.connections):
                connection.abort()

    def start_task(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        """Start a task that is cancelled when the server stops."""
        self._tasks.start(function, *args)

    def forget(self, connection: Connection) -> None:
        """Remove a connection that has closed."""
        self.options.admission.leave(self.connections.pop(connection))
        del self._turns[connection]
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
                await self._until_capacity()
                await trio.lowlevel.checkpoint_if_cancelled()  # A cancellation may have closed the poller already.
                if not await self._accept_while_possible(listener):
                    await trio.sleep(self.options.accept_pause_seconds)
        finally:
            listener.close()  # not earlier: a socket must not be closed while it is watched

    async def _accept_while_possible(self, listener: Listener) -> bool:
        """Let the poller accept until the connection limit (return True) or descriptors (False) are exhausted."""
        stopped = trio.Event()
        has_resources = True
        failure: Exception | None = None

        def on_readable() -> None:
            nonlocal has_resources, failure
            try:
                has_resources = self._accepting.cancel_called or self._accept_some(listener)
            except Exception as error:  # A polling callback must not raise.
                failure = error
            if failure is not None or not has_resources or len(self.connections) >= self.options.connections:
                self.polling.forget(listener.sock)
                stopped.set()

        self.polling.watch(listener.sock, on_readable)
        try:
            await stopped.wait()
        finally:
            self.polling.forget(listener.sock)
        if failure is not None:
            raise failure
        return has_resources

    def _accept_some(self, listener: Listener) -> bool:
        """Accept waiting connections, up to the limits. Return False if descriptors or memory have run out."""
        for _ in range(min(ACCEPTS_PER_TURN, self.options.connections - len(self.connections))):
            try:
                sock, address = listener.sock.accept()
            except BlockingIOError:
                return True
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    self._warn(
                        "cannot accept connections; raise the open file limit (ulimit -n) or free memory",
                        listener=listener.address,
                        error=str(error),
                    )
                    evidence = f"cannot accept connections at {listener.address}: {error.strerror}"
                    conditions.recur(Problem.DESCRIPTORS, evidence, _MORE_DESCRIPTORS)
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
        try:
            connection = Connection(
                self, sock, _address_text(address), listen_socket.allows_plain, listen_socket.allows_tls, self.now()
            )
        except OSError:  # Some systems refuse to configure a socket that its peer has already reset.
            sock.close()
            return
        self.connections[connection] = host
        self._turns[connection] = (self.accepted - 1) % TICKS_PER_ROUND
        self.options.admission.enter(host)
        connection.begin()

    def _refused(self, refusal: str, listener: Listener, address: Any) -> None:
        admission = self.options.admission
        evidence = f"{refusal} is reached, with {admission.open} open. The last refused is {_address_text(address)}"
        conditions.recur(
            Problem.CONNECTION_LIMIT, evidence, "Stop the clients that leak connections, or raise the limit."
        )
        if admission.refuse(self.now()):
            _log.warning(
                "too many connections; closing new ones",
                limit=refusal,
                listener=listener.address,
                client=_address_text(address),
                refused=admission.refused,
                remedy="stop the clients that leak connections, or raise the limit; see `dualmode help limits`",
            )

    def _warn(self, event: str, **fields: object) -> None:
        """Log a warning that clients can provoke, at a limited rate."""
        if self._warnings.take(self.now(), event) is not None:
            _log.warning(event, **fields)

    async def _until_capacity(self) -> None:
        if len(self.connections) >= self.options.connections and not self._one_less.is_awaited:
            self._warn(
                "too many connections; new ones wait until the open file limit (ulimit -n, LimitNOFILE) permits them",
                limit=self.options.connections,
            )
        while len(self.connections) >= self.options.connections:
            evidence = f"the open file limit allows only {self.options.connections} connections, so new ones wait"
            conditions.recur(Problem.DESCRIPTORS, evidence, _MORE_DESCRIPTORS)
            with trio.move_on_after(conditions.QUIET_SECONDS / 2):
                await self._one_less.wait()

    async def _until_empty(self) -> None:
        while self.connections:
            await self._one_less.wait()

    def _tick(self) -> None:
        now = self.now()
        turn = self._turn = (self._turn + 1) % TICKS_PER_ROUND
        with self.flusher:
            for call in self.options.on_tick:
                try:
                    call(now)
                except Exception:
                    _log.exception("a timer failed; this is a bug in dualmode, please report it")
            for connection, its_turn in list(self._turns.items()):
                if its_turn == turn or connection.is_urgent:
                    connection.tick(now)


async def serve(
    listeners: Sequence[Listener],
    mux: Mux,
    options: ServerOptions,
    *,
    task_status: trio.TaskStatus[Server] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run a server. `nursery.start(serve, listeners, mux, options)` returns it once it is running."""
    server = Server(listeners, mux, options)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        task_status.started(server)


def _address_text(address: Any) -> str:
    """Format a socket address as `host:port`, or as `@` for the unnamed client of a Unix socket."""
    if not isinstance(address, tuple):
        return "@"
    host, port = host_of(address) or "", address[1]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
