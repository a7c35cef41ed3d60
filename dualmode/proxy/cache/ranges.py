"""Decides: which answers to serializable reads are kept, for how long, and what ends them.

A serializable read may be answered by any member from what it has, so an old answer is a right one; the cache bounds
how old. An answer is kept with a watch on its range, which begins behind the revision that the answer is of: the first
event, or the end of the watch, ends it. So what is served is never older than what that watch has heard. It ends by
its age as well, since what a user may read can change without an event.

What was used longest ago goes first when there is too much.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final

from dualmode.api import etcdserverpb

#: Answers that a proxy keeps: each has a watch at the member. And the largest that is worth keeping.
PROXY_CACHED_ANSWERS: Final = 10_000
PROXY_CACHED_ANSWER_BYTES: Final = 1024 * 1024

#: Who asks: answers are kept for each by themselves.
Identity = Hashable


class CacheEntry:
    """One answer."""

    __slots__ = ("answer", "expires_at", "key", "watch_id")

    def __init__(self, key: tuple[Identity, bytes], answer: bytes, watch_id: int, expires_at: float) -> None:
        self.key = key
        #: The RangeResponse, framed.
        self.answer = answer
        self.watch_id = watch_id
        self.expires_at = expires_at

    @property
    def size_bytes(self) -> int:
        return len(self.answer) + len(self.key[1])


class RangeCache:
    """The kept answers. `on_drop` hears of each that ends, so that its watch may end."""

    def __init__(self, size_limit_bytes: int, on_drop: Callable[[CacheEntry], None]) -> None:
        self._size_limit_bytes = size_limit_bytes
        #: The greatest answer that is worth keeping.
        self.answer_limit_bytes = min(size_limit_bytes, PROXY_CACHED_ANSWER_BYTES)
        self._on_drop = on_drop
        self._entries: OrderedDict[tuple[Identity, bytes], CacheEntry] = OrderedDict()
        self._by_watch: dict[tuple[Identity, int], CacheEntry] = {}
        self._next_watch_id = 1
        self.size_bytes = 0
        #: Plain counts for the metrics.
        self.hits = self.misses = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, identity: Identity, request: bytes, now: float) -> bytes | None:
        """The answer to this request, if there is one."""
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
        return entry.answer

    def put(
        self, identity: Identity, request: bytes, answer: bytes, now: float, keep_seconds: float
    ) -> CacheEntry | None:
        """Keeps an answer; the caller makes the watch of the number in it. None when it is not worth it."""
        key = identity, request
        entry = CacheEntry(key, answer, self._next_watch_id, now + keep_seconds)
        if entry.size_bytes > self.answer_limit_bytes:
            return None
        self._next_watch_id += 1
        before = self._entries.get(key)
        if before is not None:
            self._drop(before)
        self._entries[key] = self._by_watch[identity, entry.watch_id] = entry
        self.size_bytes += entry.size_bytes
        while self.size_bytes > self._size_limit_bytes or len(self._entries) > PROXY_CACHED_ANSWERS:
            self._drop(next(iter(self._entries.values())))
        return entry

    def end(self, identity: Identity, watch_id: int) -> None:
        """The watch of an answer has heard something, or is over."""
        entry = self._by_watch.get((identity, watch_id))
        if entry is not None:
            self._drop(entry)

    def end_all(self, identity: Identity) -> None:
        """Nothing is heard for this identity any more."""
        for entry in [entry for key, entry in self._entries.items() if key[0] == identity]:
            self._drop(entry)

    def _drop(self, entry: CacheEntry) -> None:
        del self._entries[entry.key]
        del self._by_watch[entry.key[0], entry.watch_id]
        self.size_bytes -= entry.size_bytes
        self._on_drop(entry)


def is_cacheable(request: Any) -> bool:
    """Whether a RangeRequest may be answered from what is kept: serializable, of the newest revision there is."""
    return bool(request.serializable and not request.revision)


def watch_of(request: Any, answer: Any, watch_id: int) -> Any:
    """The WatchCreateRequest that hears of everything behind an answer, and nothing of values."""
    return etcdserverpb.WatchCreateRequest(
        key=request.key, range_end=request.range_end, watch_id=watch_id, start_revision=answer.header.revision + 1
    )
