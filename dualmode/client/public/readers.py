"""The asynchronous iterators of the client: watches, election observers and paginated scans."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Generic, Protocol, Self, TypeVar

from dualmode.client.core.watching import RevisionFeed
from dualmode.client.values import Event, KeyValue, KeyValues, Revision

Item = TypeVar("Item")


class AsyncPages:
    """Keys read page by page at one revision. It is not an async generator, because trio warns of abandoned ones."""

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
            await self._read_page()
        if not self._waiting:
            raise StopAsyncIteration
        return self._waiting.popleft()

    async def aclose(self) -> None:
        """Stop the scan."""
        self._is_over = True
        self._waiting.clear()

    async def _read_page(self) -> None:
        if self._is_reading:
            raise RuntimeError("another task is already waiting for the next page of this scan")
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


class ItemSource(Protocol[Item]):
    """The origin of a reader's items: `watching.Feed` or `observing.Leaders`."""

    waiting: deque[Item]

    async def begin(self) -> None:
        """Wait until every later change is certain to be delivered."""

    async def next(self, timeout: float | None = None) -> Item | None:
        """Return the next item, or None once the source is closed. Raises TimeoutError."""

    def close(self) -> None:
        """Stop the source. Any thread or task may call this."""


class AsyncReader(Generic[Item]):
    """The common base of watches and observers."""

    def __init__(self, feed: ItemSource[Item]) -> None:
        self._feed = feed
        self._waiting = feed.waiting

    async def next(self, timeout: float | None = None) -> Item | None:
        """Return the next item, or None after `close`. Raises TimeoutError if none arrives in `timeout` seconds."""
        self._check_readable()
        return await self._feed.next(timeout)

    def close(self) -> None:
        """Stop the iteration and wake all readers. Any thread may call this."""
        self._feed.close()

    def _check_readable(self) -> None:
        """Raise RuntimeError if reading could miss a change."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        if self._waiting:
            return self._waiting.popleft()
        item = await self.next()
        if item is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self) -> Self:
        await self._feed.begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class _AsyncStartedReader(AsyncReader[Item]):
    """A reader that must be started, because it would miss the changes before its first read."""

    def __init__(self, feed: ItemSource[Item], *, has_start_revision: bool) -> None:
        super().__init__(feed)
        self._is_readable = has_start_revision

    async def start(self) -> Self:
        """Wait until the watch is certain to report every later change, and return this object."""
        await self._feed.begin()
        self._is_readable = True
        return self

    def _check_readable(self) -> None:
        if not self._is_readable:
            raise RuntimeError(
                "the watch has not been started, and would miss earlier writes: "
                "create it with `async with client.watch(...)`, or with `await client.watch(...).start()`"
            )

    async def __aenter__(self) -> Self:
        return await self.start()


class AsyncWatch(_AsyncStartedReader[Event]):
    """An async iterator of Event, created by `watch()`. It starts with `async with` or `await watch.start()`."""


class AsyncRevisionWatch(_AsyncStartedReader[Revision]):
    """An async iterator of Revision, created by `watch_revisions()`. It starts like an AsyncWatch."""

    def __init__(self, feed: RevisionFeed, *, has_start_revision: bool) -> None:
        super().__init__(feed, has_start_revision=has_start_revision)
        self._revisions = feed

    async def request_progress(self) -> int:
        """Return the cluster's current revision, and make the watch report when it has caught up with that.

        After the events up to there, the watch yields a Revision without events whose `revision` is at least the
        result. A batch job uses that to exit:

            newest = revisions.request_progress()
            for revision, events in revisions:
                handle(revision, events)
                if revision >= newest:
                    break

        Raises ValueError without `progress=True`. Raises EtcdError (UNIMPLEMENTED) on etcd before 3.4.31 and 3.5.13,
        which may report progress ahead of its events. Reading raises that error if the watch moves to such a member,
        or after about 4 s if the request is ignored, as by etcd's grpc-proxy. It raises DEADLINE_EXCEEDED if a member
        sends nothing for 2 minutes. After these errors the watch can still be read.
        """
        self._check_readable()
        return await self._revisions.request_progress()


class AsyncObserver(AsyncReader[KeyValue]):
    """An async iterator of the successive leaders of an election, created by `observe()`."""
