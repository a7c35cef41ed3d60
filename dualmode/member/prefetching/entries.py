"""Prefetching for log entries, which overlaps with their sync and replication."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from dualmode.member.prefetching.prefetcher import Prefetch, Prefetcher
from dualmode.member.prefetching.targets import targets_of
from dualmode.member.state import requests
from dualmode.raft import Entry, EntryType

#: How many targets, or entries without one, prefetching runs ahead of applying. That many pods fill half of the memory
#: for fetched records.
AHEAD_TARGETS: Final = 256


class EntryPrefetches:
    """The prefetches of a replica's unapplied entries. An entry that displaces another at its index gets none."""

    def __init__(self, prefetcher: Prefetcher) -> None:
        self._prefetcher = prefetcher
        self._store = prefetcher.store
        #: Each entry's prefetch and its share of `AHEAD_TARGETS`, by index.
        self._started: dict[int, tuple[Prefetch, int]] = {}

    def note_appended(self, entries: list[Entry]) -> None:
        """Start the prefetches of new entries, unless applying is far behind."""
        self._forget_applied()
        self._start(entries, AHEAD_TARGETS - sum([share for _, share in self._started.values()]))

    def ready(self, entries: list[Entry]) -> list[Entry] | Prefetch:
        """Return one or more of the first committed `entries` that need not wait, or what the first one waits for."""
        self._forget_applied()
        prefetches = self._start(entries, AHEAD_TARGETS)
        for position, prefetch in enumerate(prefetches):
            if prefetch.targets_left:
                return entries[:position] if position else prefetch
        return entries[: len(prefetches)]

    def _forget_applied(self) -> None:
        applied_index = self._store.applied_index
        self._started = {index: one for index, one in self._started.items() if index > applied_index}

    def _start(self, entries: list[Entry], targets_left: int) -> list[Prefetch]:
        """Return the prefetches of the first entries, up to about `targets_left`, and start those that are missing."""
        prefetches: list[Prefetch] = []
        began_at = time.perf_counter()
        for entry in entries:
            if targets_left <= 0:
                break
            if entry.index not in self._started:
                if prefetches and self._store.backend.cold_reads.is_overdue(began_at):
                    break
                targets = self._targets_of(entry)
                self._started[entry.index] = self._prefetcher.start(targets, None), len(targets) or 1
            prefetch, share = self._started[entry.index]
            prefetches.append(prefetch)
            targets_left -= share
        return prefetches

    def _targets_of(self, entry: Entry) -> list[bytes]:
        if entry.type == EntryType.NORMAL and entry.data and entry.index > self._store.applied_index:
            with suppress(DecodeError):  # Only applying the entry may stop the member.
                return targets_of(self._store, requests.decode(entry.data).request)
        return []
