"""Add up the space that keys and their history use. Sizes are those of keys and values, without storage overhead."""

from __future__ import annotations

import heapq
import re
from collections import defaultdict
from dataclasses import dataclass
from typing import NamedTuple


class KeyUsage(NamedTuple):
    """The space that one key uses."""

    #: The size of the key and its current value, or 0 if the key is deleted.
    live_bytes: int = 0
    #: The size of its earlier versions and deletions, which a compaction would free.
    history_bytes: int = 0
    #: The number of those.
    history_versions: int = 0
    #: The number of writes since the key was created, including those that were compacted.
    version: int = 0


@dataclass(slots=True)
class PrefixUsage:
    """The space that the keys with one prefix use."""

    keys: int = 0
    live_bytes: int = 0
    history_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        return self.live_bytes + self.history_bytes


class Usage:
    """The space used under a prefix, accumulated from the stored versions of its keys."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._keys: dict[bytes, KeyUsage] = {}

    def add(self, key: bytes, value_bytes: int, version: int) -> None:
        """Count the next version of `key`. A `version` of 0 is a deletion."""
        live_bytes, history_bytes, history_versions, _ = self._keys.get(key) or (0, 0, 0, 0)
        if live_bytes:
            history_bytes, history_versions = history_bytes + live_bytes, history_versions + 1
        if version:
            self._keys[key] = KeyUsage(len(key) + value_bytes, history_bytes, history_versions, version)
        else:
            self._keys[key] = KeyUsage(0, history_bytes + len(key), history_versions + 1, 0)

    def by_prefix(self, depth: int, min_percent: int) -> list[tuple[bytes, PrefixUsage]]:
        """Return the prefix and its folders down to `depth` levels, each followed by its subfolders, largest first.

        A folder includes its subfolders. Folders with less than `min_percent` of the total are left out.
        """
        start = len(self._prefix)
        folder_of = re.compile(rb"(?:/*[^/]+/){0,%d}" % depth)
        direct: defaultdict[bytes, PrefixUsage] = defaultdict(PrefixUsage)
        for key, used in self._keys.items():
            match = folder_of.match(key, start)
            assert match is not None, "the pattern matches the empty string"
            folder = direct[match[0]]
            folder.keys += used.live_bytes > 0
            folder.live_bytes += used.live_bytes
            folder.history_bytes += used.history_bytes
        totals: defaultdict[tuple[bytes, ...], PrefixUsage] = defaultdict(PrefixUsage, {(): PrefixUsage()})
        for name, folder in direct.items():
            parts = tuple(re.findall(rb"/*[^/]+/", name))
            for length in range(len(parts) + 1):
                total = totals[parts[:length]]
                total.keys += folder.keys
                total.live_bytes += folder.live_bytes
                total.history_bytes += folder.history_bytes
        shown = [parts for parts in totals if 100 * totals[parts].total_bytes >= min_percent * totals[()].total_bytes]
        shown.sort(key=lambda parts: [(-totals[parts[: n + 1]].total_bytes, part) for n, part in enumerate(parts)])
        return [(self._prefix + b"".join(parts), totals[parts]) for parts in shown]

    def largest(self, count: int) -> list[tuple[bytes, KeyUsage]]:
        """Return the `count` keys with the largest current values."""
        live = (item for item in self._keys.items() if item[1].live_bytes)
        return heapq.nsmallest(count, live, key=lambda item: (len(item[0]) - item[1].live_bytes, item[0]))

    def most_rewritten(self, count: int) -> list[tuple[bytes, KeyUsage]]:
        """Return the `count` keys with the most versions in the history, and among equals the highest version."""
        changed = (item for item in self._keys.items() if item[1].history_versions or item[1].version > 1)
        return heapq.nsmallest(count, changed, key=lambda item: (-item[1].history_versions, -item[1].version, item[0]))
