"""The well-behaved client, which writes, reads, watches and keeps a lease at a steady pace."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import PREFIX
from tests.harness.grpc_client import Client

#: Keys that exist from the start, and together make a large response.
LARGE_KEYS: Final = [PREFIX + b"large/%02d" % number for number in range(12)]
_LEASE_SECONDS: Final = 15
_PAUSE_SECONDS: Final = 0.1
_WRITES_PER_LARGE_READ: Final = 30
_LAST_EVENT_SECONDS: Final = 10.0


class GoodClient:
    """A client of one member or proxy. `client` must be logged in."""

    def __init__(self, name: str, client: Client) -> None:
        self.name = name
        self._client = client
        self._key = PREFIX + b"good/" + name.encode()
        self._stopping = threading.Event()
        self._written = self._watched = 0
        #: The durations of the puts and the single-key reads.
        self.latencies_seconds: list[float] = []
        self.errors: list[str] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run for the duration of the block, and then check that the watch has seen every write."""
        lease = self._client.LeaseGrant(TTL=_LEASE_SECONDS)
        metadata = (("token", self._client.token),)
        create = pb.WatchRequest(create_request={"key": self._key})
        events = self._client.watch(iter([create]), metadata=metadata)
        next(events)
        renewals = self._client.keep_alive(self._renewals(lease.ID), metadata=metadata)
        writer = threading.Thread(target=self._write_and_read, args=(lease.ID,))
        followers = [
            threading.Thread(target=self._follow, args=("the watch", events, self._on_events)),
            threading.Thread(target=self._follow, args=("the keep-alive stream", renewals, self._on_renewal)),
        ]
        for thread in (writer, *followers):
            thread.start()
        try:
            yield
        finally:
            self._stopping.set()
            writer.join()
            deadline = time.monotonic() + _LAST_EVENT_SECONDS
            while self._watched < self._written and time.monotonic() < deadline:
                time.sleep(0.01)
            if self._watched < self._written:
                self.errors.append(f"the watch saw {self._watched} of {self._written} writes")
            self._client.close()
            for thread in followers:
                thread.join()

    def _write_and_read(self, lease_id: int) -> None:
        while not self._stopping.wait(_PAUSE_SECONDS):
            try:
                value = b"%d" % self._written
                self._timed(self._client.Put, key=self._key, value=value, lease=lease_id)
                self._written += 1
                assert [kv.value for kv in self._timed(self._client.Range, key=self._key).kvs] == [value], (
                    "a stale read"
                )
                if self._written % _WRITES_PER_LARGE_READ == 1:
                    found = self._client.Range(key=LARGE_KEYS[0], range_end=LARGE_KEYS[-1] + b"\0")
                    assert len(found.kvs) == len(LARGE_KEYS), "an incomplete range"
            except Exception as error:
                self._record("a call", error)

    def _timed(self, call: Callable[..., Any], **fields: Any) -> Any:
        began = time.monotonic()
        try:
            return call(**fields)
        finally:
            self.latencies_seconds.append(time.monotonic() - began)

    def _renewals(self, lease_id: int) -> Iterator[Any]:
        while not self._stopping.wait(1):
            yield pb.LeaseKeepAliveRequest(ID=lease_id)

    def _follow(self, name: str, responses: Iterator[Any], check: Callable[[Any], None]) -> None:
        try:
            for response in responses:
                check(response)
            raise EOFError("it ended")
        except Exception as error:
            if isinstance(error, AssertionError) or not self._stopping.is_set():
                self._record(name, error)

    def _on_events(self, response: Any) -> None:
        assert not response.canceled, response.cancel_reason
        for event in response.events:
            assert event.kv.version == self._watched + 1, f"version {event.kv.version} follows {self._watched}"
            self._watched += 1

    @staticmethod
    def _on_renewal(response: Any) -> None:
        assert response.TTL > 0, "the lease has expired"

    def _record(self, what: str, error: Exception) -> None:
        self.errors.append(f"{what} failed: {' '.join(str(error).split())[:200]}")
