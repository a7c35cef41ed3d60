"""Watches on failing members, each of which resumes where it stopped on any available member."""

from __future__ import annotations

import queue
import random
import threading
import time
from collections.abc import Iterator
from itertools import groupby
from typing import Any, Final, Protocol

import grpc

from dualmode.api import etcdserverpb as pb
from tests.judge.calls import CallFailedError
from tests.judge.linearizability import Judge
from tests.judge.operations import brief
from tests.sim.trace import Violation
from tests.sim.watch_check import WatchCheck

_PAUSE_SECONDS: Final = 0.05
#: How long to wait for a witness to report a revision that another watch has received.
_HEAR_TIMEOUT_SECONDS: Final = 600.0


class Watching(Protocol):
    """A stream of watch responses, which `cancel` ends from any thread."""

    def __iter__(self) -> Iterator[Any]:
        """Yield the responses, and raise grpc.RpcError or CallFailedError when the stream ends."""

    def cancel(self) -> object: ...


class Client(Protocol):
    """A client of any kind that can watch."""

    def watch(self, requests: Iterator[Any], /) -> Watching: ...
    def close(self) -> None: ...


class Requests:
    """The requests of a stream, which stays open until `close`."""

    def __init__(self, *requests: Any) -> None:
        self._queue: queue.SimpleQueue[Any] = queue.SimpleQueue()
        for request in requests:
            self._queue.put(request)

    def send(self, request: Any) -> None:
        self._queue.put(request)

    def close(self) -> None:
        self._queue.put(None)

    def __iter__(self) -> Iterator[Any]:
        while (request := self._queue.get()) is not None:
            yield request


class Stream:
    """One watch, resumed on stream after stream until `stop`. Each stream has a maximum duration."""

    def __init__(self, client: Client, dice: random.Random, longest_seconds: float) -> None:
        self._client = client
        self._dice = dice
        self._longest_seconds = longest_seconds
        self._watching: Watching | None = None
        self._is_over = threading.Event()

    def run(self) -> None:
        while not self._is_over.is_set():
            self.listen()
            self._is_over.wait(_PAUSE_SECONDS)
        self._client.close()

    def listen(self) -> None:
        """Read until the stream ends or it is time to move to another member."""
        requests = Requests(self.request())
        leave_at = time.monotonic() + self._dice.uniform(0.0, self._longest_seconds)
        try:
            self._watching = self._client.watch(iter(requests))
            for response in self._watching:
                self.take(response)
                if response.canceled or self._is_over.is_set() or time.monotonic() > leave_at:
                    return
                if self._dice.random() < 0.05:
                    requests.send(pb.WatchRequest(progress_request={}))
        except (grpc.RpcError, CallFailedError):
            return
        finally:
            self.hang_up()
            requests.close()

    def hang_up(self) -> None:
        """Close the current stream. This may be called from any thread."""
        if self._watching is not None:
            self._watching.cancel()

    def stop(self) -> None:
        self._is_over.set()
        self.hang_up()

    def request(self) -> Any:
        """Return the first request of the next stream."""
        raise NotImplementedError

    def take(self, response: Any) -> None:
        """Check one response. Raises Violation."""
        raise NotImplementedError


class Witness(Stream):
    """A watch of all keys on one member. The first report of a revision defines what was committed."""

    def __init__(self, judge: Judge, client: Client, dice: random.Random) -> None:
        super().__init__(client, dice, longest_seconds=600.0)
        self._judge = judge
        self.next_revision = 2

    def request(self) -> Any:
        """See Stream."""
        create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=self.next_revision)
        return pb.WatchRequest(create_request=create)

    def take(self, response: Any) -> None:
        """See Stream."""
        if response.canceled:
            if response.compact_revision <= self.next_revision:
                raise Violation(f"a watch from {self.next_revision} on is canceled: {response}")
            self.next_revision = response.compact_revision
        for revision, events in groupby(response.events, lambda event: event.kv.mod_revision):
            if revision != self.next_revision:
                raise Violation(f"a watch of all keys hears of {revision} after {self.next_revision - 1}")
            changes = [(event.kv.key, event.type == event.DELETE, event.kv.SerializeToString()) for event in events]
            self._judge.hear(revision, tuple(changes))
            self._judge.tell(revision)
            self.next_revision += 1


class Watcher(Stream):
    """A watch of some keys, with their previous values."""

    def __init__(self, judge: Judge, client: Client, dice: random.Random, check: WatchCheck) -> None:
        super().__init__(client, dice, longest_seconds=20.0)
        self._judge = judge
        self.check = check

    def request(self) -> Any:
        """See Stream."""
        request = self.check.request(0)
        request.create_request.prev_kv = True
        return request

    def take(self, response: Any) -> None:
        """See Stream."""
        take(self._judge, self.check, response)
        for event in response.events:
            self._check_before(event)

    def _check_before(self, event: Any) -> None:
        """Check that an event has the key's previous value, unless that has been compacted."""
        revision = event.kv.mod_revision - 1
        due = self._judge.store.get(event.kv.key, revision)
        told = event.prev_kv if event.HasField("prev_kv") else None
        if told != due and not (told is None and self._judge.may_be_compacted(revision)):
            raise Violation(f"{self.check}: before {brief(event.kv)} came {brief(due)}, not {brief(told)}")


def wait_for(judge: Judge, revision: int) -> None:
    """Wait until a witness has reported a revision, or the timeout has passed."""
    deadline = time.monotonic() + _HEAR_TIMEOUT_SECONDS
    while revision > judge.store.revision and time.monotonic() < deadline:
        time.sleep(0.005)  # The deadline bounds this polling.


def take(judge: Judge, check: WatchCheck, response: Any) -> None:
    """Check a response of a watch."""
    wait_for(judge, response.header.revision)
    with judge.lock:
        check.take(response)
        if response.events:
            judge.tell(response.header.revision)
