"""The parent process of a proxy with several workers: it starts them, replaces those that exit, and stops them.

It also chooses their cluster. It serves no clients and runs no event loop or thread, so it can fork safely at any time.
"""

from __future__ import annotations

import os
import secrets
import selectors
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NoReturn

from dualmode.config.settings import ServingSettings
from dualmode.edge.address import listen_sockets
from dualmode.edge.listener import bind_all
from dualmode.proxy.workers.cluster_choice import ClusterChoice
from dualmode.proxy.workers.messages import MessageKind, receive, send
from dualmode.proxy.workers.shared_metrics import SharedMetrics
from dualmode.proxy.workers.shared_users import SharedUsers
from dualmode.proxy.workers.worker import Worker
from dualmode.runtime import log, reloading
from dualmode.runtime.backoff import Backoff

_FIRST_RESTART_DELAY_SECONDS: Final = 0.1
_LONGEST_RESTART_DELAY_SECONDS: Final = 10.0
#: A worker that ran for this long is not crash-looping, so its restart delay is reset.
_STABLE_SECONDS: Final = 30.0
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

_log = log.get("proxy")


def check_ports_are_free(settings: ServingSettings) -> None:
    """Raise StartError if a port is in use. With SO_REUSEPORT, workers would silently share it with another proxy."""
    if not settings.reuse_port:
        urls = settings.client_urls + settings.client_http_urls + settings.metrics_urls
        for listener in bind_all(listen_sockets(map(str, urls))):
            listener.close()


@dataclass(slots=True)
class _Child:
    """A running worker process."""

    pid: int
    channel: socket.socket
    started_at: float
    is_ready: bool = False
    #: Whether SIGHUP arrived while it was starting, when it may still have ignored the signal.
    has_missed_hangup: bool = False


class WorkerSupervisor:
    """Keeps `count` workers running.

    `run_worker` is called in each child process and returns its exit code. `on_ready` is called once, when all workers
    serve clients, and `on_stopping` when the shutdown begins.
    """

    def __init__(
        self,
        count: int,
        run_worker: Callable[[Worker], int],
        on_ready: Callable[[], None],
        on_stopping: Callable[[], None],
    ) -> None:
        self._count = count
        self._run_worker = run_worker
        self._on_ready = on_ready
        self._on_stopping = on_stopping
        self._mark = secrets.token_hex(8).encode()
        self._metrics = SharedMetrics(count)
        self._users = SharedUsers(count)
        self._choice = ClusterChoice(lambda index, message: send(self._children[index].channel, message))
        self._selector = selectors.DefaultSelector()
        self._signals, self._signal_writer = socket.socketpair()
        self._children: dict[int, _Child] = {}
        #: When to start each worker that is not running. The first starts alone, because it may have to create a
        #: self-signed certificate, and so that a start-up error is logged only once.
        self._start_at: dict[int, float] = {0: 0.0}
        self._backoffs = [Backoff(_FIRST_RESTART_DELAY_SECONDS, _LONGEST_RESTART_DELAY_SECONDS) for _ in range(count)]
        self._has_been_ready = self._is_stopping = False
        self._exit_code = 0

    def run(self) -> int:
        """Supervise until SIGTERM or SIGINT, or until workers cannot start. Return the exit code."""
        self._signal_writer.setblocking(False)
        signal.set_wakeup_fd(self._signal_writer.fileno())
        for number in _SIGNALS:
            signal.signal(number, lambda number, frame: None)  # the wake-up descriptor reports it
        self._selector.register(self._signals, selectors.EVENT_READ)
        while self._children or self._start_at:
            deadlines = [due for due in (*self._start_at.values(), self._choice.deadline) if due is not None]
            timeout_seconds = max(0, min(deadlines) - time.monotonic()) if deadlines else None
            events = [key.data for key, _ in self._selector.select(timeout_seconds)]
            if None in events:
                self._handle_signal()
            for index in events:
                if index is not None:
                    self._read_from(index)
            for index in [index for index, due in self._start_at.items() if due <= time.monotonic()]:
                self._start(index)
            for index in self._choice.take_overdue(time.monotonic()):
                _log.error("a worker has not left the previous cluster in time; killing it", worker=index)
                os.kill(self._children[index].pid, signal.SIGKILL)
        return self._exit_code

    def _handle_signal(self) -> None:
        name = signal.Signals(self._signals.recv(1)[0]).name
        if name == "SIGHUP":
            self._reload()
            return
        if not self._is_stopping:
            _log.info("received signal; shutting down", signal=name)
            self._stop()
            return
        _log.warning("received a second signal; killing the workers", signal=name)
        self._exit_code = 1
        for child in self._children.values():
            os.kill(child.pid, signal.SIGKILL)

    def _reload(self) -> None:
        """Reopen this process's logs, which later workers inherit, and pass SIGHUP on to the running ones."""
        reloading.reload_all()
        for child in self._children.values():
            if child.is_ready:
                os.kill(child.pid, signal.SIGHUP)
            else:
                child.has_missed_hangup = True

    def _stop(self) -> None:
        self._is_stopping = True
        self._on_stopping()
        self._start_at.clear()
        for child in self._children.values():
            with suppress(OSError):  # it has exited already
                child.channel.shutdown(socket.SHUT_WR)

    def _start(self, index: int) -> None:
        channel, child_channel = socket.socketpair(type=socket.SOCK_SEQPACKET)
        # Until the child has dropped these handlers, a signal sent to it would wake the supervisor.
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        try:
            pid = os.fork()
            if not pid:
                channel.close()
                self._become(Worker(index, self._mark, child_channel, self._metrics, self._users))
        except OSError as error:
            channel.close()
            _log.error("cannot start a worker; retrying", worker=index, error=str(error))
            self._start_at[index] = time.monotonic() + self._backoffs[index].next_delay_seconds()
            return
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
            child_channel.close()
        del self._start_at[index]
        self._children[index] = _Child(pid, channel, time.monotonic())
        self._selector.register(channel, selectors.EVENT_READ, index)
        self._choice.add(index)

    def _become(self, worker: Worker) -> NoReturn:
        code = 1
        try:
            signal.set_wakeup_fd(-1)
            for number in _SIGNALS:
                signal.signal(number, signal.SIG_IGN if number == signal.SIGHUP else signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
            self._selector.close()
            for inherited in (
                self._signals,
                self._signal_writer,
                *(child.channel for child in self._children.values()),
            ):
                inherited.close()
            code = self._run_worker(worker)
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(code)

    def _read_from(self, index: int) -> None:
        message = receive(self._children[index].channel)
        if message is None:
            self._reap(index)
        elif message.kind is MessageKind.READY:
            self._note_ready(index)
        elif message.kind is MessageKind.PREPARED or not self._is_stopping:
            self._choice.handle(index, message, time.monotonic())

    def _note_ready(self, index: int) -> None:
        child = self._children[index]
        child.is_ready = True
        if child.has_missed_hangup:
            os.kill(child.pid, signal.SIGHUP)
        _log.info("worker is ready", worker=index, pid=child.pid)
        if self._has_been_ready or self._is_stopping:
            return
        if index == 0:
            self._start_at.update(dict.fromkeys(range(1, self._count), 0.0))
        if sum(other.is_ready for other in self._children.values()) == self._count:
            self._has_been_ready = True
            self._on_ready()

    def _reap(self, index: int) -> None:
        child = self._children.pop(index)
        self._selector.unregister(child.channel)
        child.channel.close()
        code = os.waitstatus_to_exitcode(os.waitpid(child.pid, 0)[1])
        self._metrics.write(index, b"")
        self._choice.remove(index)
        if self._is_stopping:
            # A worker that was still starting dies of a signal sent to the whole process group.
            self._exit_code = 1 if code and child.is_ready else self._exit_code
        elif not self._has_been_ready or not (child.is_ready or self._children):
            _log.critical("a worker failed to start; shutting down", worker=index, exit_code=code)
            self._exit_code = 1
            self._stop()
        else:
            if time.monotonic() - child.started_at > _STABLE_SECONDS:
                self._backoffs[index].reset()
            delay_seconds = self._backoffs[index].next_delay_seconds()
            _log.error("a worker exited; restarting it", worker=index, exit_code=code, delay_seconds=delay_seconds)
            self._start_at[index] = time.monotonic() + delay_seconds
