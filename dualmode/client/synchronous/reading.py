"""Does: what a program reads from as long as it likes: the events of a watch, the leaders of an election."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic, Self, TypeVar

from dualmode.client.core.link import finish
from dualmode.client.public.readers import AsyncReader
from dualmode.client.values import Event, KeyValue

Item = TypeVar("Item")


class Reader(Generic[Item]):
    """What watches and observers have in common."""

    def __init__(self, reader: AsyncReader[Item]) -> None:
        self._reader = reader
        self._waiting = reader._waiting
        finish(reader.__aenter__())

    def next(self, timeout: float | None = None) -> Item | None:
        """The next one, None once this is closed. Raises TimeoutError after so many seconds without one."""
        return finish(self._reader.next(timeout))

    def close(self) -> None:
        """Ends it, also from another thread; whoever waits for the next one hears of it."""
        self._reader.close()

    def __iter__(self) -> Iterator[Item]:
        return self

    def __next__(self) -> Item:
        try:
            return self._waiting.popleft()
        except IndexError:  # asked first, another thread might be quicker
            pass
        item = finish(self._reader.next())
        if item is None:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Watch(Reader[Event]):
    """The events of a watch: `for event in watch`. It has begun when `Client.watch` returns."""


class Observer(Reader[KeyValue]):
    """The leaders of an election, one after the other: `for leader in observer`."""
