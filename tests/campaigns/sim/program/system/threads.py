"""The classes of `threading` and `queue`, for simulated threads."""

from __future__ import annotations

import _thread
import queue
from collections import deque
from collections.abc import Callable
from typing import Any

from tests.campaigns.sim.program.system import kernel
from tests.campaigns.sim.program.system.kernel import KERNEL, Waiters


def get_ident() -> int:
    """See `threading.get_ident`."""
    return _thread.get_ident() if KERNEL.thread is None else KERNEL.thread.number


class Event:
    """See `threading.Event`."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters = Waiters()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._waiters.notify()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        return self._waiters.until(self.is_set, timeout)


class Thread:
    """See `threading.Thread`."""

    ident = None

    def __init__(self, *, target: Callable[..., Any], args: tuple[Any, ...] = (), name: str = "", **_: Any) -> None:
        self.name = name
        self._work = lambda: target(*args)
        self._has_ended = Event()

    def start(self) -> None:
        kernel.Thread(KERNEL.running.process, self._run)

    def _run(self) -> None:
        self._work()
        self._has_ended.set()

    def is_alive(self) -> bool:
        return not self._has_ended.is_set()

    def join(self, timeout: float | None = None) -> None:
        self._has_ended.wait(timeout)


class Lock:
    """See `threading.Lock`."""

    def __init__(self) -> None:
        self._owner = 0
        self._waiters = Waiters()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._owner and not self._waiters.until(lambda: not self._owner, timeout if blocking else 0):
            return False
        self._owner = get_ident()
        return True

    def release(self) -> None:
        self._owner = 0
        self._waiters.notify()

    def locked(self) -> bool:
        return bool(self._owner)

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class RLock(Lock):
    """See `threading.RLock`."""

    __module__ = "_thread"  # trio asserts that.
    _depth = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._owner != get_ident() and not super().acquire(blocking, timeout):
            return False
        self._depth += 1
        return True

    def release(self) -> None:
        self._depth -= 1
        if not self._depth:
            super().release()


class Semaphore:
    """See `threading.Semaphore`. It can be used only as a context manager."""

    def __init__(self, value: int = 1) -> None:
        self._value = value
        self._waiters = Waiters()

    def __enter__(self) -> None:
        self._waiters.until(lambda: self._value)
        self._value -= 1

    def __exit__(self, *_: object) -> None:
        self._value += 1
        self._waiters.notify()


class SimpleQueue:
    """See `queue.SimpleQueue`."""

    def __class_getitem__(cls, _: Any) -> type:
        return cls

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._waiters = Waiters()

    def put(self, item: Any) -> None:
        self._items.append(item)
        self._waiters.notify()

    put_nowait = put

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        if not self._waiters.until(lambda: self._items, timeout if block else 0):
            raise queue.Empty
        return self._items.popleft()
