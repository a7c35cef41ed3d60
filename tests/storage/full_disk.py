"""A stand-in for a store whose disk filled up without warning, so that its engine refuses all writes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dualmode.errors import NoSpaceError
from dualmode.storage.backend import Backend


class _UnwritableEngine:
    """An engine that can be read but not written, and learns that only from a refusal."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine
        self.refusals = 0
        self.can_write = True

    @property
    def has_recovered(self) -> bool:
        return self.can_write

    def write(self, batch: Any) -> None:
        batch.delete_range(b"", b"\xff")  # A refused batch is consumed, so writing it again must go wrong.
        self.refusals += 1
        self.flush()

    def flush(self, *_: bytes) -> None:
        self.can_write = False
        raise NoSpaceError("No space left on device")

    compact = flush

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)


@contextmanager
def full_disk(backend: Backend) -> Iterator[_UnwritableEngine]:
    """Make the backend refuse writes for the duration of the block."""
    engine = backend._engine
    unwritable = backend._engine = _UnwritableEngine(engine)
    try:
        yield unwritable
    finally:
        backend._engine = engine
