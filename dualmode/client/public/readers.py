"""Does: what a program reads from as long as it likes: the events of a watch, the leaders of an election."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Generic, Protocol, Self, TypeVar

from dualmode.client.values import Event, KeyValue, KeyValues

Item = TypeVar("Item")


class AsyncPages:
    """Keys that are read page by page, all as of one revision. Not an async generator: trio complains of one that is
    left before its end."""

    def __init__(
        self, read: Callable[[bytes, bytes, int], Awaitable[KeyValues]], first: bytes, end: bytes, revision: int
    ) -> None:
        self._read = read
        self._first = first
        self._end = end
        self._revision = revision
        self._waiting: deque[KeyValue] = deque()
        self._is_reading = self._is_over = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyValue:
        if not self._waiting and not self._is_over:
            await self._turn()
        if not self._waiting:
            raise StopAsyncIteration
        return self._waiting.popleft()

    async def aclose(self) -> None:
        """No more keys come."""
        self._is_over = True
        self._waiting.clear()

    async def _turn(self) -> None:
        if self._is_reading:
            raise RuntimeError("another task waits for the next keys of this scan already")
        self._is_reading = True
        try:
            page = await self._read(self._first, self._end, self._revision)
        finally:
            self._is_reading = False
        if self._is_over:
            return
        self._waiting.extend(page)
        if len(page) == page.total:
            self._is_over = True
        else:
            self._first, self._revision = page[-1].key + b"\0", self._revision or page.revision


class Source(Protocol[Item]):
    """Where it comes from: `watching.Feed`, `observing.Leaders`."""

    waiting: deque[Item]

    async def begin(self) -> None:
        """Returns when all that happens from now on will be told."""

    async def next(self, timeout: float | None = None) -> Item | None:
        """None once it is closed. Raises TimeoutError after so many seconds without one."""

    def close(self) -> None:
        """Ends it; from any task or thread."""


class AsyncReader(Generic[Item]):
    """What watches and observers have in common."""

    def __init__(self, feed: Source[Item]) -> None:
        self._feed = feed
        self._waiting = feed.waiting

    async def next(self, timeout: float | None = None) -> Item | None:
        """The next one, None once this is closed. Raises TimeoutError after so many seconds without one."""
        return await self._feed.next(timeout)

    def close(self) -> None:
        """Ends it; whoever waits for the next one hears of it."""
        self._feed.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        if self._waiting:
            return self._waiting.popleft()
        item = await self._feed.next()
        if item is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self) -> Self:
        await self._feed.begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class AsyncWatch(AsyncReader[Event]):
    """The events of a watch: `async for event in watch`. As a context manager it is confirmed when the block begins,
    and ends with it; else it begins with the first event that is asked for."""


class AsyncObserver(AsyncReader[KeyValue]):
    """The leaders of an election, one after the other: `async for leader in observer`."""
