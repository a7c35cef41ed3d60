"""Simulated time and threads. Each thread is a greenlet, so one runs at a time, in an order that the seed determines.

The simulation of members has one kernel per process. This one is made for each seed, which takes far less than a fork.
"""

from __future__ import annotations

import heapq
import math
from contextlib import suppress
from functools import partial
from itertools import count
from types import SimpleNamespace

from greenlet import GreenletExit, getcurrent, greenlet


class Scheduler:
    """The clock, and the threads of all processes. An exception that escapes from a thread ends the run."""

    def __init__(self):
        self.now = 1000.0
        self._main, self._due, self._order, self._threads = getcurrent(), [], count(), []
        self._is_closed = False
        #: What stands in for the module `threading`.
        self.threading = SimpleNamespace(
            Thread=partial(Thread, self), Event=partial(Event, self), Condition=partial(Condition, self)
        )

    @property
    def process(self):
        """The process of the running thread, or None for the campaign's own."""
        return getattr(getcurrent(), "process", None)

    def spawn(self, target, process=None):
        """Start a thread. It is never scheduled again once `process.is_alive` is false."""
        thread = greenlet(target, self._main)
        thread.process, thread.wait_number = process, 0
        self._threads.append(thread)
        self.wake(thread)
        return thread

    def wake(self, thread, after_seconds=0.0):
        heapq.heappush(self._due, (self.now + after_seconds, next(self._order), thread, thread.wait_number))

    def sleep(self, seconds):
        """Suspend the running thread for that time, or until it is woken."""
        if self._is_closed:
            raise GreenletExit
        if seconds < math.inf:
            self.wake(getcurrent(), max(seconds, 0) + 1e-6)
        self._main.switch()

    def run(self, target):
        """Run all threads until `target` returns, and then unwind the others."""
        first = self.spawn(target)
        try:
            while not first.dead:
                due, _, thread, wait_number = heapq.heappop(self._due)
                if wait_number == thread.wait_number and (thread.process is None or thread.process.is_alive):
                    self.now, thread.wait_number = due, wait_number + 1
                    thread.switch()
        finally:
            self._is_closed = True
            for thread in self._threads:
                with suppress(Exception):
                    thread.throw()


class Condition:
    """A simulated `threading.Condition`. It needs no lock, because threads switch only when they wait."""

    def __init__(self, scheduler):
        self._scheduler, self._waiting = scheduler, []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        return None

    def wait_for(self, is_true, timeout=None):
        deadline = math.inf if timeout is None else self._scheduler.now + timeout
        while not is_true() and self._scheduler.now < deadline:
            self._waiting.append(getcurrent())
            self._scheduler.sleep(deadline - self._scheduler.now)
            self._waiting.remove(getcurrent())
        return bool(is_true())

    def notify_all(self):
        for thread in self._waiting:
            self._scheduler.wake(thread)


class Event(Condition):
    """A simulated `threading.Event`."""

    _is_set = False

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True
        self.notify_all()

    def wait(self, timeout=None):
        return self.wait_for(self.is_set, timeout)


class Thread:
    """A simulated `threading.Thread` of the calling thread's process."""

    def __init__(self, scheduler, target, args=(), **_):
        self._scheduler, self._target, self._ended = scheduler, partial(target, *args), Event(scheduler)

    def start(self):
        self._scheduler.spawn(self._run, self._scheduler.process)

    def _run(self):
        self._target()
        self._ended.set()

    def is_alive(self):
        return not self._ended.is_set()

    def join(self, timeout=None):
        self._ended.wait(timeout)
