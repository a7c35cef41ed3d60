"""Reduce the segments that lead to a state to their effect on its backup."""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from typing import IO

from dualmode.backups.format.folded_snapshots import Row, is_deletion, live_rows, row_name
from dualmode.backups.locations.interface import Progress
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.reader import Reader
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.mvcc.keyvalue import key_of


class Replay:
    """The changes between a state and its backup."""

    def __init__(self, state: PastState, reader: Reader, survivors: IO[bytes], progress: Progress) -> None:
        """Read the segments of `state`, using the empty temporary file `survivors`. Raises the errors of `Reader`.

        They are read backwards, so that each is downloaded once and only the surviving rows need disk space.
        """
        self.state = state
        #: The TTL in seconds of each lease that the changes use.
        self.ttls: dict[int, int] = {}
        #: The revision after which the changes were first written with authentication enabled, if any were.
        self.authenticated_after: int | None = None
        self._survivors = survivors
        self._progress = progress
        self._changed: set[bytes] = set()
        #: Where the surviving rows of each segment are in the file, the latest segment first.
        self._offsets: list[int] = []
        needed, end = list(state.segments())[::-1], row_name(state.revision + 1)
        for (_, after), contents in zip(needed, reader.segments(segment for segment, _ in needed), strict=True):
            start = row_name(after + 1)
            self._add_earlier([row for row in contents.rows if start <= row[0] < end])
            if contents.has_authentication:
                self.authenticated_after = after
            for lease_id, ttl_seconds in contents.ttls_at(state.revision).items():
                self.ttls.setdefault(lease_id, ttl_seconds)
            progress(f"revisions read, of {state.revision - state.entry.record.revision}", state.revision - after)

    def _add_earlier(self, rows: list[Row]) -> None:
        kept = []
        for name, value in reversed(rows):
            if (key := key_of(value)) not in self._changed:
                self._changed.add(key)
                if not is_deletion(name):
                    kept.append((name, value))
        self._offsets.append(self._survivors.tell())
        pickle.dump(kept[::-1], self._survivors)

    def rows(self, base: BboltFile) -> Iterator[Row]:
        """Yield the rows of the keys that exist in the state, oldest first. `base` is its backup."""
        for row in live_rows(base, self.state.revision, self._progress):
            if key_of(row[1]) not in self._changed:
                yield row
        for offset in reversed(self._offsets):
            self._survivors.seek(offset)
            yield from pickle.load(self._survivors)  # noqa: S301 - this process's own unnamed file
