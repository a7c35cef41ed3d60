"""Putting the simulated system in place of the real one, for the rest of a process's life."""

from __future__ import annotations

import _socket
import _thread
import datetime
import gc
import importlib
import os
import pkgutil
import queue
import random
import select
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from tests.campaigns.sim.program.system import kernel, sockets, threads
from tests.campaigns.sim.program.system.kernel import KERNEL

#: The wall-clock time at which every simulation starts.
START_DATE_SECONDS: Final = 1_800_000_000.0
#: These subclass the real system's classes, or use them while they are imported.
_IMPORTED_FIRST: Final = ("asyncio", "ssl", "logging", "concurrent.futures.thread", "cryptography.x509")
#: These start real processes or load test frameworks.
_NOT_SIMULATED: Final = ("dualmode.__main__", "dualmode.embed", "dualmode.testing")
_LIBRARIES: Final = ("httpx", "httpcore", "h11", "anyio", "encodings.idna")
_FORBIDDEN: Final = (
    (_thread, ("start_new_thread",)),
    (threading, ("_start_new_thread", "Condition")),
    (_socket, ("socket", "socketpair", "getaddrinfo", "getnameinfo")),
    (socket, ("gethostbyname", "gethostbyname_ex", "gethostbyaddr", "getnameinfo")),
    (select, ("select",)),
    (selectors.SelectSelector, ("_select",)),
    (subprocess, ("Popen",)),
    (os, ("system", "posix_spawn", "kill", "pipe")),
)


def install() -> None:
    """Replace the system's functions in the standard library, and then import dualmode, which binds some of them."""
    assert "trio" not in sys.modules, "trio has already bound the real system's functions"
    for name in _IMPORTED_FIRST:
        importlib.import_module(name)
    gc.disable()
    gc.unfreeze = lambda: None  # The imported modules belong to no simulated process.
    _install_clocks()
    _install_threads()
    _install_sockets()
    _install_randomness()
    # Importing `disks` imports parts of dualmode that bind this function, before `disks` can replace it.
    os.statvfs = lambda path: os.statvfs(path)
    from tests.campaigns.sim.program.system import disks

    disks.install()
    _install_trio()
    _import_program()
    _forbid_the_rest()
    gc.freeze()


def seed_system(seed: int) -> None:
    """Seed every source of randomness."""
    from trio._core import _run

    KERNEL.rng.seed(f"system {seed}")
    random.seed(f"program {seed}")
    _run._r.seed(seed)


def _install_clocks() -> None:
    def date() -> float:
        offset_seconds = 0.0 if KERNEL.thread is None else KERNEL.thread.process.host.date_offset_seconds
        return START_DATE_SECONDS + offset_seconds + KERNEL.read_clock()

    def monotonic(_: int = 0) -> float:
        return 1000.0 + KERNEL.read_clock()

    class Datetime(datetime.datetime):
        @classmethod
        def now(cls, tz: Any = None) -> Any:
            return cls.fromtimestamp(date(), tz)

    time.time, time.time_ns, datetime.datetime = date, lambda: int(date() * 1e9), Datetime
    time.monotonic = time.perf_counter = time.clock_gettime = time.process_time = time.thread_time = monotonic
    time.monotonic_ns = time.perf_counter_ns = lambda: int(monotonic() * 1e9)
    time.sleep = KERNEL.block


def _install_threads() -> None:
    for name in ("Thread", "Event", "Lock", "RLock", "Semaphore", "get_ident"):
        setattr(threading, name, getattr(threads, name))
    threading.local, queue.SimpleQueue = kernel.Local, threads.SimpleQueue
    real = threading.current_thread()
    threading.current_thread = lambda: KERNEL.thread or real
    threading.main_thread = lambda: KERNEL.running.process.main_thread
    os.getpid = lambda: 1 if KERNEL.thread is None else KERNEL.thread.process.pid

    def get_handler(number: int) -> Any:
        return KERNEL.running.process.handlers.get(number, signal.SIG_DFL)

    def set_handler(number: int, handler: Any) -> Any:
        before, KERNEL.running.process.handlers[number] = get_handler(number), handler
        return before

    signal.signal, signal.getsignal, signal.set_wakeup_fd = set_handler, get_handler, lambda *_, **__: -1
    # trio raises a signal again if its receiver closes before the signal is read.
    signal.raise_signal = lambda number: KERNEL.running.process.signal(number)


def _install_sockets() -> None:
    socket.socket, socket.socketpair, socket.getaddrinfo = sockets.Socket, sockets.socketpair, sockets.getaddrinfo
    socket.gethostname = lambda: KERNEL.running.process.host.name
    select.epoll, select.poll = sockets.Epoll, sockets.Poll
    # `selectors` has bound the real ones, which would report on this process's descriptors with the same numbers.
    selectors.EpollSelector._selector_cls, selectors.PollSelector._selector_cls = sockets.Epoll, sockets.Poll


def _install_randomness() -> None:
    seed = random.Random.seed

    def seed_from_kernel(rng: random.Random, value: Any = None) -> None:
        seed(rng, KERNEL.rng.getrandbits(64) if value is None else value)

    random.Random.seed = seed_from_kernel
    os.urandom = random._urandom = KERNEL.rng.randbytes


def _forbid_the_rest() -> None:
    """Make the remaining ways to a real thread, process, socket or wait end the run."""
    for module, names in _FORBIDDEN:
        for name in names:
            error = RuntimeError(f"{module.__name__}.{name} is not simulated; add it to {__package__}")
            setattr(module, name, lambda *_, error=error, **__: KERNEL.abort(error))


def _install_trio() -> None:
    """Make trio order its tasks by the seed, and keep it from sharing worker threads among processes."""
    import outcome
    from trio._core import _run, _thread_cache

    def start_thread_soon(work: Callable[[], Any], deliver: Callable[[Any], Any], _: str | None = None) -> None:
        kernel.Thread(KERNEL.running.process, lambda: deliver(outcome.capture(work)))

    _run._ALLOW_DETERMINISTIC_SCHEDULING = True
    _thread_cache.ThreadCache.start_thread_soon = staticmethod(start_thread_soon)


def _import_program() -> None:
    """Import all of dualmode once, instead of in every run, and make its sets independent of memory addresses."""
    import dualmode

    numbers: dict[int, tuple[int, object]] = {}

    def hash_by_first_use(instance: object) -> int:
        return numbers.setdefault(id(instance), (len(numbers), instance))[0]

    for name in _LIBRARIES:
        importlib.import_module(name)
    for found in pkgutil.walk_packages(dualmode.__path__, "dualmode."):
        if found.name.startswith(_NOT_SIMULATED):
            continue
        for value in vars(importlib.import_module(found.name)).values():
            if isinstance(value, type) and value.__module__ == found.name and value.__hash__ is object.__hash__:
                with suppress(TypeError):  # A compiled class cannot be changed.
                    value.__hash__ = hash_by_first_use
