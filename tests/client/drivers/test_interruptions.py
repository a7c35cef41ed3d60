"""An exception from a signal handler reaches the program, whatever the blocking client was waiting for."""

from __future__ import annotations

import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.harness.servers import Server


@contextmanager
def alarm(error: Exception) -> Iterator[None]:
    """Raise `error` from a signal handler after a short delay."""

    def handle_alarm(*_: object) -> None:
        raise error

    before = signal.signal(signal.SIGALRM, handle_alarm)
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def call_silent_server(client: dualmode.Client) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        dualmode.Client(f"127.0.0.1:{server.getsockname()[1]}").get("a")


WAITS: dict[str, Callable[[dualmode.Client], object]] = {
    "a watch": lambda client: client.watch("silence").next(timeout=5),
    "a lock": lambda client: client.lock("interrupted").acquire(timeout=5),
    "a call": call_silent_server,
    "a lease": lambda client: client.lease(60).grant().wait_lost(timeout=5),
    "a member": lambda client: wait_until(lambda: client.watch("silence").next(timeout=5), 5, "an event arrives"),
}


@pytest.mark.parametrize(
    "error", [TimeoutError("timed out"), OSError("enough"), BlockingIOError(), ValueError()], ids=repr
)
@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_an_exception_from_a_signal_handler_is_not_mistaken_for_a_lost_connection(
    wait: Callable[[dualmode.Client], object], error: Exception, etcd: Server
) -> None:
    """`alarm` raises `error` from a SIGALRM handler while `wait` blocks. The caller must get that very exception."""
    with dualmode.Client(etcd.target) as holder, holder.lock("interrupted"), dualmode.Client(etcd.target) as client:
        with pytest.raises(type(error)) as raised, alarm(error):
            wait(client)
        assert raised.value is error
        assert client.count("interrupted/") == 1  # the interrupted contender has left the queue


@pytest.mark.slow
def test_a_signal_that_reaches_another_thread_interrupts_a_wait(shared_member) -> None:
    """The kernel may pick any thread, and Python runs the handler only when the main thread wakes."""
    timer = threading.Timer(1, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGALRM))
    handler, began_at = signal.signal(signal.SIGALRM, signal.default_int_handler), time.monotonic()
    try:
        with shared_member.client() as client, client.lease(600) as lease:
            timer.start()
            with pytest.raises(KeyboardInterrupt):
                lease.wait_lost(60)
    finally:
        signal.signal(signal.SIGALRM, handler)
    assert time.monotonic() - began_at < 50
