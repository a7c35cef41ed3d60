"""Decides: the pieces of a snapshot's file, from its beginning on, made from the store as they are asked for.

Nothing is kept of them, and nobody waits for the whole file: its size is reckoned beforehand (`Dump.page_count`). The
view of the store that it is made from stays open meanwhile, as etcd's does.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator

from dualmode.storage.bbolt.dump import Dump
from dualmode.storage.bbolt.writer import PAGE_BYTES, Writer
from dualmode.storage.view import View


class SnapshotPieces:
    """One snapshot. All of it is work for a thread, and `breathe` is called every few hundred rows. `spare_pages` are
    added to those that the store seems to need. Raises `StorageError`, as `dump` does."""

    def __init__(
        self,
        view: View,
        conf_state: bytes,
        readable_by: tuple[int, int] | None,
        breathe: Callable[[], None] = lambda: None,
        spare_pages: int = 0,
    ) -> None:
        self._dump = Dump(view, conf_state, readable_by)
        self._breathe = breathe
        self._page_count = self._dump.page_count(breathe) + spare_pages
        self._digest = hashlib.sha256()
        self._made = self._make()
        self.size_bytes = self._page_count * PAGE_BYTES
        #: Of these, what was not taken yet.
        self.left_bytes = self.size_bytes

    def take(self) -> bytes:
        """The next piece, b"" behind the last one."""
        piece = next(self._made, b"")
        self._digest.update(piece)
        self.left_bytes -= len(piece)
        return piece

    def digest(self) -> bytes:
        """The SHA-256 of what was taken."""
        return self._digest.digest()

    def _make(self) -> Iterator[bytes]:
        ready = _Ready()
        for _ in self._dump.write(Writer(ready, page_count=self._page_count)):
            if ready.pieces:
                yield from ready.pieces
                ready.pieces.clear()
            else:
                self._breathe()
        yield from ready.pieces


class _Ready:
    """What the writer takes for its file."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    def write(self, data: bytes, /) -> None:
        self.pieces.append(data)

    def seek(self, offset: int, /) -> None:
        raise AssertionError(f"cannot seek to {offset}: a file of known size is written sequentially")
