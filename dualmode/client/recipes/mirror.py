"""A local copy of a key prefix that a background watch keeps current."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Awaitable, Callable, ItemsView, Iterator, Mapping, ValuesView
from itertools import groupby
from time import monotonic
from typing import Final, Self

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster, retry_backoff
from dualmode.client.core.link import Flag
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.watching import Responses, event_of
from dualmode.client.recipes.leases import GetCluster, call_back
from dualmode.client.status import CallError, CompactedError
from dualmode.client.values import Event, KeyValue, Text, as_bytes, prefix_interval
from dualmode.errors import Code

OnChange = Callable[[Event], Awaitable[object] | object]

_PAGE_KEYS: Final = 1000
#: Reloading is retried after these errors. Any other stops the mirror.
_TRANSIENT: Final = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED})


class AsyncMirror(Mapping[bytes, KeyValue]):
    """A read-only mapping from each key under a prefix to its KeyValue, created by `mirror()`.

    Reads are local, accept str or bytes keys, and always see whole revisions. After a compaction or a restore the
    mirror reloads the prefix and reports the differences as events. If the cluster refuses to serve it any longer,
    reads raise that EtcdError instead of returning stale data.
    """

    def __init__(self, get_cluster: GetCluster, prefix: Text, on_change: OnChange | None = None) -> None:
        self._get_cluster = get_cluster
        self._prefix = as_bytes(prefix)
        self._on_change = on_change
        self._keys: dict[bytes, KeyValue] = {}
        self._revision = 0
        #: Guards `_keys` and `_revision` against readers in other threads.
        self._mutex = threading.RLock()
        self._cluster: Cluster | None = None
        self._pid = os.getpid()
        self._responses: Responses | None = None
        self._stop: Flag | None = None
        #: Set, and then replaced, whenever the mirror advances or stops.
        self._advanced: Flag | None = None
        self._error: CallError | None = None

    def __repr__(self) -> str:
        return f"<dualmode.{type(self).__name__} of {self._prefix!r}, {len(self._keys)} keys at {self._revision}>"

    def __getitem__(self, key: Text) -> KeyValue:
        self._check()
        with self._mutex:
            return self._keys[as_bytes(key)]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.copy())

    def __len__(self) -> int:
        self._check()
        with self._mutex:
            return len(self._keys)

    def items(self) -> ItemsView[bytes, KeyValue]:
        return self.copy().items()

    def values(self) -> ValuesView[KeyValue]:
        return self.copy().values()

    def copy(self) -> dict[bytes, KeyValue]:
        """Return the contents at one revision as a dict, sorted by key."""
        self._check()
        with self._mutex:
            keys = self._keys.copy()
        return dict(sorted(keys.items()))

    @property
    def revision(self) -> int:
        """The revision that the contents reflect."""
        return self._revision

    @property
    def is_connected(self) -> bool:
        """Whether the mirror is following the cluster. While it reconnects, reads return the last known contents."""
        return self._is_running and self._responses is not None and self._responses.is_connected

    async def start(self) -> Self:
        """Load the prefix, call `on_change` for each key, start following changes, and return this object."""
        if not self._is_running:
            cluster = self._cluster = self._get_cluster()
            self._pid, self._error = os.getpid(), None
            await self._reload(cluster)
            responses = self._watch(cluster)
            await responses.begin()
            self._follow_in_background(cluster, responses)
        return self

    async def wait_for(self, revision: int, timeout: float | None = None) -> bool:
        """Wait until the mirror has applied `revision`, which must be that of a change under its prefix.

        Return False if `timeout` passes or the mirror is closed first.
        """
        deadline = math.inf if timeout is None else monotonic() + timeout
        while True:
            self._check()
            advanced = self._advanced
            if self._revision >= revision:
                return True
            if advanced is None or not self._is_running or not await advanced.wait(deadline - monotonic()):
                return False

    def close(self) -> None:
        """Stop following changes. The contents remain readable."""
        if self._stop is not None:
            self._stop.set()
        if self._responses is not None:
            self._responses.close()

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        self.close()

    @property
    def _is_running(self) -> bool:
        return self._stop is not None and not self._stop.is_set()

    def _check(self) -> None:
        """Raise if the contents cannot be trusted. In a forked child, restart the background job."""
        cluster = self._cluster
        if cluster is None or not self._revision:
            raise RuntimeError("the mirror has not been started: use it in an `async with` block, or call start()")
        if self._pid != os.getpid():
            was_running = self._is_running
            if was_running:
                cluster.link.check_owner()
            self._pid, self._mutex = os.getpid(), threading.RLock()
            if was_running:
                self._follow_in_background(cluster, self._watch(cluster))
        if self._error is not None:
            raise self._error.with_traceback(None)

    def _watch(self, cluster: Cluster) -> Responses:
        first, end = prefix_interval(self._prefix)
        self._responses = Responses(cluster, first, end, self._revision + 1, seen_revision=self._revision)
        return self._responses

    def _follow_in_background(self, cluster: Cluster, responses: Responses) -> None:
        stop = self._stop = cluster.link.flag()
        self._advanced = cluster.link.flag()

        async def run() -> None:
            error = CallError(Code.CANCELLED, "the mirror's background job stopped unexpectedly")
            try:
                await self._follow(cluster, responses, stop)
            except CallError as failure:
                error = failure
            finally:
                if not stop.is_set() and not cluster.link.is_closed:
                    LOGGER.warning("the mirror of %r stopped: %s", self._prefix, error)
                    self._error = error
                stop.set()
                self._wake(cluster)

        cluster.link.start(run, stop)

    async def _follow(self, cluster: Cluster, responses: Responses, stop: Flag) -> None:
        try:
            while not stop.is_set():
                try:
                    response = await responses.next()
                except CompactedError as error:
                    LOGGER.info("reloading the mirror of %r: %s", self._prefix, error.message)
                    await self._reload_patiently(cluster, stop)
                    responses = self._watch(cluster)
                    continue
                if response is None:
                    return
                for revision, events in groupby(map(event_of, response.events), lambda event: event.revision):
                    if not stop.is_set():
                        await self._apply(cluster, list(events), revision)
        finally:
            responses.close()

    async def _reload_patiently(self, cluster: Cluster, stop: Flag) -> None:
        backoff = retry_backoff()
        while True:
            try:
                return await self._reload(cluster)
            except CallError as error:
                if error.code not in _TRANSIENT or await stop.wait(backoff.next_delay_seconds()):
                    raise

    async def _reload(self, cluster: Cluster) -> None:
        """Read the whole prefix and apply the differences."""
        found, revision = await self._read_all(cluster)
        known = self._keys
        events = [Event(True, KeyValue(key, b"", 0, revision, 0, 0), None) for key in known if key not in found]
        events += [Event(False, kv, None) for key, kv in found.items() if known.get(key) != kv]
        await self._apply(cluster, events, revision)

    async def _read_all(self, cluster: Cluster) -> tuple[dict[bytes, KeyValue], int]:
        first, end = prefix_interval(self._prefix)
        request = pb.RangeRequest(key=first, range_end=end, limit=_PAGE_KEYS)
        found: dict[bytes, KeyValue] = {}
        while True:
            try:
                page: pb.RangeResponse = await cluster.call(
                    "/etcdserverpb.KV/Range", request, pb.RangeResponse, repeatable=True, needs_leader=True
                )
            except CompactedError:  # between two pages
                request.key, request.revision, found = first, 0, {}
                continue
            found.update((kv.key, KeyValue.of(kv)) for kv in page.kvs)
            request.revision = request.revision or page.header.revision
            if not page.more:
                return found, request.revision
            request.key = page.kvs[-1].key + b"\0"

    async def _apply(self, cluster: Cluster, events: list[Event], revision: int) -> None:
        """Apply the events of one revision atomically, then pass them to the callback."""
        with self._mutex:
            events = [event._replace(previous=self._keys.get(event.key)) for event in events]
            for event in events:
                if event.is_delete:
                    self._keys.pop(event.key, None)
                else:
                    self._keys[event.key] = event.kv
            self._revision = revision
        self._wake(cluster)
        if self._on_change is None:
            return
        for event in events:
            try:
                await call_back(self._on_change, event)
            except Exception:
                LOGGER.exception("the on_change callback of the mirror of %r failed", self._prefix)

    def _wake(self, cluster: Cluster) -> None:
        advanced, self._advanced = self._advanced, cluster.link.flag()
        if advanced is not None:
            advanced.set()
