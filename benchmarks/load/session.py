"""The Python load generator: one thread that runs many scripts concurrently, over many connections.

A script is a generator. It yields a call and receives the serialized response, and it yields `READY` before each
operation. Calls before the first `READY` are set-up and are not measured:

    def puts() -> Script:
        while True:
            yield READY
            response = yield "KV/Put", pb.PutRequest(key=b"a")
"""

from __future__ import annotations

import contextlib
import selectors
import socket
import ssl
import time
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

from benchmarks.load.grpc_go import GoLikeConnection
from benchmarks.load.json_gateway import JsonConnection
from benchmarks.load.result import LoadFailedError, Result, percentile
from dualmode.api import etcdserverpb as pb

Script = Generator[tuple[str, Any] | None, bytes, None]

READY: Final = None
#: A script sends all calls of this method on one stream.
KEEP_ALIVE: Final = "Lease/LeaseKeepAlive"
#: A run fails if it waits this long without receiving anything.
_TIMEOUT_SECONDS: Final = 120.0
_POLL_SECONDS: Final = 0.05
_READ_BYTES: Final = 1 << 18


def after(seconds: float) -> Callable[[], bool]:
    """Return a function that returns True once `seconds` have passed."""
    deadline = time.monotonic() + seconds
    return lambda: time.monotonic() >= deadline


class _Connection:
    """A socket, its protocol state and the workers that wait for its streams."""

    def __init__(self, address: str, context: ssl.SSLContext | None, is_json: bool, token: str) -> None:
        host, _, port = address.partition(":")
        self.socket = socket.create_connection((host, int(port)), _TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context:
            self.socket = context.wrap_socket(self.socket, server_hostname=host)
        self.http: Any = JsonConnection(address) if is_json else GoLikeConnection(address, context is not None, token)
        self.workers: dict[int, _Worker] = {}

    def flush(self) -> None:
        if self.http.output:
            self.socket.sendall(self.http.output)
            self.http.output.clear()

    def read(self) -> list[tuple[int, bytes | None]]:
        data = self.socket.recv(_READ_BYTES)
        if not data:
            raise LoadFailedError("the server closed the connection")
        while isinstance(self.socket, ssl.SSLSocket) and self.socket.pending():
            data += self.socket.recv(_READ_BYTES)
        return self.http.messages(data)


@dataclass(slots=True)
class _Worker:
    """A script and the state of its current call."""

    connection: _Connection
    script: Script
    method: str = ""
    response: bytes = b""
    keep_alive_stream: int = 0
    #: When the current operation began, or None during set-up.
    began: float | None = None


class Session:
    """Connections that each run `streams` scripts, and that stay open between runs. Use it as a context manager.

    The connections are spread over `addresses`. With `per_second`, operations start on a fixed schedule, and latency
    counts from the scheduled time. A failed call raises `LoadFailedError`; if `counts_failures` is true, it is counted
    instead and the script receives an empty response.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        script: Callable[[], Script],
        connections: int = 1,
        streams: int = 1,
        *,
        context: ssl.SSLContext | None = None,
        token: str = "",
        per_second: float = 0.0,
        is_json: bool = False,
        counts_failures: bool = False,
    ) -> None:
        self._addresses = addresses
        self._context = context
        self._token = token
        self._per_second = per_second
        self._counts_failures = counts_failures
        # epoll rounds its timeout to milliseconds, which is too coarse for a schedule.
        self._selector = selectors.SelectSelector() if per_second else selectors.DefaultSelector()
        self._idle: deque[_Worker] = deque()
        self._busy = self._failed = self._events_per_operation = self._missing_events = self._unconfirmed_watches = 0
        #: The number of operations that the current or last run has started.
        self.started = 0
        #: The sorted latencies of the last run's operations, by the method of their last call.
        self.latencies_ms: dict[str, list[float]] = defaultdict(list)
        with contextlib.ExitStack() as stack:
            stack.callback(self.close)
            # Each connection sends before it is first read. Otherwise a TLS session ticket makes it readable, and the
            # read blocks if the server waits for the client to speak first.
            for number in range(connections):
                connection = self._connect(number, is_json)
                for _ in range(streams):
                    self._busy += 1
                    self._advance(_Worker(connection, script()), None)
                connection.flush()
                self._drain()
                # Nothing is read between runs, and a server may close a connection that owes it a SETTINGS ACK.
                while not (is_json or connection.http.has_settings):
                    self._receive(_POLL_SECONDS)
            stack.pop_all()

    def watch(self, watches: Sequence[Sequence[Any]], events_per_operation: int) -> None:
        """Open a connection for each list of `WatchCreateRequest`s. Later runs wait until all events have arrived."""
        self._events_per_operation = events_per_operation
        for number, creates in enumerate(watches):
            connection = self._connect(number)
            first, *others = (pb.WatchRequest(create_request=create) for create in creates)
            stream = connection.http.call("Watch/Watch", first, is_streaming=True)
            for request in others:
                connection.http.send_message(stream, request)
            connection.flush()
            self._unconfirmed_watches += len(creates)
            self._drain()

    @property
    def awaits_events(self) -> bool:
        """Whether events of the operations that have started are still to arrive."""
        return self._missing_events > 0

    def run(self, is_done: Callable[[], bool]) -> Result:
        """Start operations until `is_done` returns True or all scripts have returned, and wait for those in flight.

        If `is_done` is true from the start, an unscheduled run does exactly one operation of each script.
        """
        self.started = self._failed = 0
        self.latencies_ms.clear()
        began = self._received_at = time.perf_counter()
        while (self._idle or self._busy) and not (self.started and is_done()):
            wait_seconds = _POLL_SECONDS
            while self._idle:
                now = time.perf_counter()
                due = began + self.started / self._per_second if self._per_second else now
                if due > now:
                    wait_seconds = min(due - now, wait_seconds)
                    break
                self._begin(self._idle.popleft(), due)
            self._receive(wait_seconds)
        self._drain()
        seconds = time.perf_counter() - began
        for latencies in self.latencies_ms.values():
            latencies.sort()
        ordered = sorted(chain.from_iterable(self.latencies_ms.values()))
        return Result(self.started, seconds, percentile(ordered, 0.5), percentile(ordered, 0.99), self._failed)

    def close(self) -> None:
        """Close the connections."""
        for key in self._selector.get_map().values():
            key.data.socket.close()
        self._selector.close()

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _connect(self, number: int, is_json: bool = False) -> _Connection:
        connection = _Connection(self._addresses[number % len(self._addresses)], self._context, is_json, self._token)
        self._selector.register(connection.socket, selectors.EVENT_READ, connection)
        return connection

    def _begin(self, worker: _Worker, began: float) -> None:
        worker.began = began
        self.started += 1
        self._busy += 1
        self._missing_events += self._events_per_operation
        self._advance(worker, None)
        worker.connection.flush()

    def _advance(self, worker: _Worker, response: Any) -> None:
        """Pass a response to the worker's script, and start its next call or complete its operation."""
        try:
            call = worker.script.send(response)
        except StopIteration:
            self._complete(worker)
            return
        if call is READY:
            self._complete(worker)
            self._idle.append(worker)
            return
        worker.method, request = call
        worker.response, http = b"", worker.connection.http
        if worker.method != KEEP_ALIVE:
            worker.connection.workers[http.call(worker.method, request)] = worker
        elif worker.keep_alive_stream:
            http.send_message(worker.keep_alive_stream, request)
        else:
            worker.keep_alive_stream = http.call(KEEP_ALIVE, request, is_streaming=True)
            worker.connection.workers[worker.keep_alive_stream] = worker

    def _complete(self, worker: _Worker) -> None:
        self._busy -= 1
        if worker.began is not None:
            self.latencies_ms[worker.method].append((time.perf_counter() - worker.began) * 1e3)

    def _drain(self) -> None:
        self._received_at = time.perf_counter()
        while self._busy or self._missing_events > 0 or self._unconfirmed_watches:
            self._receive(_POLL_SECONDS)
        if self._missing_events:
            raise LoadFailedError(f"the watches received {-self._missing_events} unexpected events")

    def _receive(self, wait_seconds: float) -> None:
        ready = self._selector.select(wait_seconds)
        if ready:
            self._received_at = time.perf_counter()
        elif time.perf_counter() > self._received_at + _TIMEOUT_SECONDS:
            raise LoadFailedError(
                f"{self._busy} responses and {self._missing_events} events did not arrive in {_TIMEOUT_SECONDS:g} s"
            )
        for key, _ in ready:
            for stream, message in key.data.read():
                self._on_message(key.data, stream, message)
            key.data.flush()

    def _on_message(self, connection: _Connection, stream: int, message: bytes | None) -> None:
        """Handle a response message, or the end of a call if `message` is None."""
        worker = connection.workers.get(stream)
        if worker is None or stream == worker.keep_alive_stream:
            if message is None:
                raise LoadFailedError(f"the server ended a {'keep-alive' if worker else 'watch'} stream")
            if worker:
                self._advance(worker, message)
            else:
                response = pb.WatchResponse.FromString(message)
                self._unconfirmed_watches -= response.created
                self._missing_events -= len(response.events)
        elif message is not None:
            worker.response = message
        else:
            del connection.workers[stream]
            if not worker.response:  # Every response has a header, and a gRPC error has no message.
                if not self._counts_failures:
                    raise LoadFailedError(f"a call of {worker.method} failed")
                self._failed += 1
            self._advance(worker, worker.response)
