"""Point reads by other threads than the store's owner, which may close the store at any time."""

from __future__ import annotations

import threading
from typing import Final

from dualmode.storage.engines.interface import Engine

#: The threads that may read rows of unknown size concurrently. Each row can be as large as a request.
_UNSIZED_READERS: Final = 4


class ThreadReads:
    """The reads of an engine whose `get_many` releases the GIL, and may run during any other call but `close`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._lock = threading.Lock()
        self._large_turn = threading.Lock()
        self._unsized_turns = threading.Semaphore(_UNSIZED_READERS)
        self._readers = 0
        self._is_closed = False
        self._have_left = threading.Event()

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of rows on one side of `RECORDS_FROM`. A closed store has none. Raises `StorageError`."""
        with self._lock:
            if self._is_closed or not keys:
                return [None] * len(keys)
            self._readers += 1
        try:
            return self._engine.get_many(keys)
        finally:
            self._leave()

    def get_unsized(self, keys: list[bytes]) -> list[bytes | None]:
        """Return what `get_many` does, for rows that may be very large. Only a few threads do so at a time."""
        with self._unsized_turns:
            return self.get_many(keys)

    def touch_large(self, key: bytes) -> None:
        """Bring a very large row into the page cache. Threads take turns, because a read holds several copies."""
        with self._large_turn:
            self.get_many([key])

    def _leave(self) -> None:
        with self._lock:
            self._readers -= 1
            if self._is_closed and not self._readers:
                self._have_left.set()

    def close(self) -> None:
        """Block until no thread reads. On a disk that hangs, closing the engine would block just as long."""
        with self._lock:
            self._is_closed = True
            if not self._readers:
                return
        self._have_left.wait()
