"""Signals, first errors, systemd notifications and exit codes. The tests send real signals to this process."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
import structlog
import trio

from dualmode import lifecycle
from dualmode.errors import StartError, StorageError
from dualmode.runtime import reloading
from tests.harness.waiting import until

Ready = Callable[[], None]


class Systemd:
    """A fake systemd notification socket."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind("\0" + address[1:] if address.startswith("@") else address)
        self._socket.setblocking(False)

    def received(self) -> list[str]:
        messages = []
        while True:
            try:
                messages.append(self._socket.recv(100).decode())
            except BlockingIOError:
                return messages

    def close(self) -> None:
        self._socket.close()


@pytest.fixture(params=["file", "abstract"])
def systemd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Systemd]:
    name = f"@dualmode-test-{os.getpid()}"
    listener = Systemd(str(tmp_path / "notify") if request.param == "file" else name)
    yield listener
    listener.close()


def _run(start: Callable[[Ready], Awaitable[None]], notify: str = "") -> tuple[int, list[structlog.typing.EventDict]]:
    with structlog.testing.capture_logs() as lines:
        code = lifecycle.run(lambda *, ready: start(ready), {"NOTIFY_SOCKET": notify})
    return code, lines


@pytest.mark.parametrize("signal_number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_triggers_a_graceful_shutdown(signal_number: signal.Signals) -> None:
    closed = []

    async def start(ready: Ready) -> None:
        ready()
        os.kill(os.getpid(), signal_number)
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.lowlevel.checkpoint()
            closed.append(True)

    before = signal.getsignal(signal_number)
    code, lines = _run(start)
    assert (code, closed) == (0, [True])
    signals = [(line["event"], line["signal"]) for line in lines if "signal" in line]
    assert signals == [("received signal; shutting down", signal_number.name)]
    assert signal.getsignal(signal_number) == before


def test_a_start_function_that_returns_exits_with_status_0() -> None:
    async def start(ready: Ready) -> None:
        ready()

    assert _run(start) == (0, [])


@pytest.mark.parametrize(
    ("error", "line"),
    [
        (StartError("no port"), "no port"),
        (StorageError("bad log"), "bad log"),
        (OSError(98, "Address already in use"), "Address already in use"),
        (FileNotFoundError(2, "No such file or directory", "/a"), "/a: No such file or directory"),
    ],
)
def test_an_expected_error_is_logged_in_one_line_and_exits_with_status_1(error: Exception, line: str) -> None:
    async def start(ready: Ready) -> None:
        raise error

    code, lines = _run(start)
    assert code == 1
    assert lines == [{"event": line, "log_level": "critical"}]


def test_an_internal_error_is_logged_with_its_traceback() -> None:
    async def start(ready: Ready) -> None:
        raise ZeroDivisionError

    code, (line,) = _run(start)
    assert code == 1
    assert isinstance(line["exc_info"], ZeroDivisionError)


def test_only_the_first_of_several_errors_is_logged() -> None:
    async def fail(error: Exception) -> None:
        raise error

    async def fail_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("because of the first")

    async def start(ready: Ready) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_when_cancelled)
            await trio.lowlevel.checkpoint()
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(fail, StorageError("first"))

    code, lines = _run(start)
    assert code == 1
    assert [line["event"] for line in lines] == ["first"]


def test_an_error_during_shutdown_is_logged() -> None:
    async def start(ready: Ready) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            await trio.sleep_forever()
        finally:
            raise StorageError("flush failed")

    code, lines = _run(start)
    assert code == 1
    assert lines[-1]["event"] == "flush failed"


def test_systemd_is_notified_once_of_ready_and_stopping(systemd: Systemd) -> None:
    received_while_running = []

    async def start(ready: Ready) -> None:
        ready()
        ready()
        received_while_running.extend(systemd.received())
        os.kill(os.getpid(), signal.SIGTERM)
        await trio.sleep_forever()

    assert _run(start, systemd.address)[0] == 0
    assert received_while_running == ["READY=1"]
    assert systemd.received() == ["STOPPING=1"]


def test_systemd_is_notified_of_a_failure_before_readiness(systemd: Systemd) -> None:
    async def start(ready: Ready) -> None:
        raise StartError("x")

    assert _run(start, systemd.address)[0] == 1
    assert systemd.received() == ["STOPPING=1"]


def test_a_failed_systemd_notification_is_not_fatal(tmp_path: Path) -> None:
    async def start(ready: Ready) -> None:
        ready()

    code, lines = _run(start, str(tmp_path / "nobody"))
    assert code == 0
    assert [line["state"] for line in lines] == ["READY=1", "STOPPING=1"]


@pytest.mark.slow
def test_a_second_signal_exits_immediately_even_when_the_loop_hangs() -> None:
    program = """
import os, signal, time, trio
from dualmode import lifecycle
async def start(*, ready):
    os.kill(os.getpid(), signal.SIGTERM)
    try:
        await trio.sleep_forever()
    finally:
        print("closing", flush=True)
        # Hang the event loop. Python handles a signal that arrives just before a sleep only after that sleep.
        for _ in range(600):
            time.sleep(0.1)
os._exit(lifecycle.run(start, {}))
"""
    child = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    try:
        assert child.stdout is not None
        while b"closing" not in (line := child.stdout.readline()):
            assert line
        child.send_signal(signal.SIGTERM)
        _, stderr = child.communicate(timeout=10)
    finally:
        child.kill()
        child.wait()
    assert child.returncode == 1
    assert b"received a second signal" in stderr


def test_an_early_keyboard_interrupt_propagates_to_the_caller() -> None:
    async def start(ready: Ready) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        _run(start)


def test_first_error_unwraps_nested_exception_groups() -> None:
    inner = ValueError("a")
    assert lifecycle.first_error(inner) is inner
    assert lifecycle.first_error(ExceptionGroup("g", [ExceptionGroup("h", [inner, TypeError()])])) is inner


def test_sighup_reloads_and_stops_nothing_even_during_a_shutdown() -> None:
    """SIGHUP calls `reload` on every registered object, such as those that hold TLS files."""

    class Files:
        reloads = 0

        def reload(self) -> None:
            self.reloads += 1

    async def send_sighup() -> None:
        before = files.reloads
        os.kill(os.getpid(), signal.SIGHUP)
        with trio.fail_after(20, shield=True):
            await until(lambda: files.reloads > before)

    async def start(ready: Ready) -> None:
        await send_sighup()
        await trio.lowlevel.checkpoint()
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            await trio.sleep_forever()
        finally:
            await send_sighup()

    files = Files()
    reloading.register(files)
    code, lines = _run(start)
    assert (code, [line["signal"] for line in lines if "signal" in line]) == (0, ["SIGHUP", "SIGTERM", "SIGHUP"])
