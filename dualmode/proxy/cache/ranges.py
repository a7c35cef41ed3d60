"""The LRU cache of responses to serializable Range requests.

Any member may serve a serializable read from its own state, so a stale response is valid and the cache only has to
bound the staleness. Each entry has a watch on its range, starting after the revision of the response. The first event,
or the end of the watch, invalidates the entry. Entries also expire, because permissions can change without an event.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Final

from dualmode.api import etcdserverpb

#: The maximum number of entries, each of which has a watch at the member, and the maximum size of one.
PROXY_CACHED_RESPONSES: Final = 10_000
PROXY_CACHED_RESPONSE_BYTES: Final = 1024 * 1024

#: The caller's credentials. Entries are never shared between identities.
Identity = Hashable


class CacheEntry:
    """One cached response."""

    __slots__ = ("expires_at", "key", "response", "watch_id")

    def __init__(self, key: tuple[Identity, bytes], response: bytes, watch_id: int, expires_at: float) -> None:
        self.key = key
        #: The RangeResponse with its gRPC frame header.
        self.response = response
        self.watch_id = watch_id
        self.expires_at = expires_at

    @property
    def size_bytes(self) -> int:
        return len(self.response) + len(self.key[1])


class ResponseCache:
    """The cached responses. `on_drop` is called for each entry that is removed, so that its watch can be cancelled."""

    def __init__(self, size_limit_bytes: int, on_drop: Callable[[CacheEntry], None]) -> None:
        self._size_limit_bytes = size_limit_bytes
        #: The size of the largest response that is cached.
        self.response_limit_bytes = min(size_limit_bytes, PROXY_CACHED_RESPONSE_BYTES)
        self._on_drop = on_drop
        self._entries: OrderedDict[tuple[Identity, bytes], CacheEntry] = OrderedDict()
        self._by_watch: dict[tuple[Identity, int], CacheEntry] = {}
        self._next_watch_id = 1
        self.size_bytes = 0
        #: Counters for the metrics.
        self.hits = self.misses = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, identity: Identity, request: bytes, now: float) -> bytes | None:
        """Return the cached response to `request`, or None if there is none or it has expired."""
        key = identity, request
        entry = self._entries.get(key)
        if entry is not None and now >= entry.expires_at:
            self._drop(entry)
            entry = None
        if entry is None:
            self.misses += 1
            return None
        self.hits += 1
        self._entries.move_to_end(key)
        return entry.response

    def put(
        self, identity: Identity, request: bytes, response: bytes, now: float, keep_seconds: float
    ) -> CacheEntry | None:
        """Cache a response and return its entry, or None if it is too large.

        The caller must create the entry's watch.
        """
        key = identity, request
        entry = CacheEntry(key, response, self._next_watch_id, now + keep_seconds)
        if entry.size_bytes > self.response_limit_bytes:
            return None
        self._next_watch_id += 1
        before = self._entries.get(key)
        if before is not None:
            self._drop(before)
        self._entries[key] = self._by_watch[identity, entry.watch_id] = entry
        self.size_bytes += entry.size_bytes
        while self.size_bytes > self._size_limit_bytes or len(self._entries) > PROXY_CACHED_RESPONSES:
            self._drop(next(iter(self._entries.values())))
        return entry

    def end(self, identity: Identity, watch_id: int) -> None:
        """Remove the entry whose watch has received an event or was cancelled."""
        entry = self._by_watch.get((identity, watch_id))
        if entry is not None:
            self._drop(entry)

    def end_all(self, identity: Identity) -> None:
        """Remove all entries of `identity`."""
        for entry in [entry for key, entry in self._entries.items() if key[0] == identity]:
            self._drop(entry)

    def _drop(self, entry: CacheEntry) -> None:
        del self._entries[entry.key]
        del self._by_watch[entry.key[0], entry.watch_id]
        self.size_bytes -= entry.size_bytes
        self._on_drop(entry)


def is_cacheable(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether a RangeRequest is serializable and reads the latest revision."""
    return bool(request.serializable and not request.revision)


def watch_of(
    request: etcdserverpb.RangeRequest, response: etcdserverpb.RangeResponse, watch_id: int
) -> etcdserverpb.WatchCreateRequest:
    """Return the WatchCreateRequest for all changes to the range of `request` after the revision of `response`."""
    return etcdserverpb.WatchCreateRequest(
        key=request.key, range_end=request.range_end, watch_id=watch_id, start_revision=response.header.revision + 1
    )
