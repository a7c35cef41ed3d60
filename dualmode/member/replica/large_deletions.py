"""Incremental preparation of requests that delete very many keys, so that Raft and other clients are not blocked.

Applying pauses before such an entry, and the replica calls `step` between its other work. Once prepared, the entry is
applied quickly. Later entries wait for it, as they do for any other entry.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from dualmode.member.replica.proposals import WaitingProposals
from dualmode.member.state import requests
from dualmode.member.state.applier import Applier
from dualmode.raft import Entry

#: The most entry data applied in one batch. This is about 50 ms of work for transactions of small puts.
BATCH_BYTES: Final = 512 * 1024


class LargeDeletions:
    """The detection and preparation of large deletions, one at a time."""

    def __init__(self, applier: Applier, waiting: WaitingProposals) -> None:
        self._applier = applier
        self._waiting = waiting
        #: Whether `step` has work left. No entry is applied meanwhile.
        self.is_preparing = False
        self._prepared_index = 0

    def batch_length(self, entries: Sequence[Entry]) -> int:
        """Return how many of `entries` may be applied in one batch, or 0 if the first one is a large deletion."""
        size = 0
        for place, entry in enumerate(entries):
            data = entry.data
            if requests.may_delete_many(data) and (entry.index == self._prepared_index or self._is_large(entry)):
                return place
            size += len(data)
            if size > BATCH_BYTES:
                return place + 1
        return len(entries)

    def _is_large(self, entry: Entry) -> bool:
        if entry.index <= self._applier.store.applied_index:
            return False
        return self._applier.is_large(requests.decode(entry.data).request)

    def is_prepared(self, entry: Entry) -> bool:
        """Return whether a large deletion may be applied now, and start preparing it if necessary.

        A request that will be refused needs no preparation.
        """
        if entry.index == self._prepared_index:
            return not self.is_preparing
        decoded = requests.decode(entry.data)
        if decoded.request is None or not self._applier.prepare(decoded.request, decoded.caller):
            return True
        self._prepared_index, self.is_preparing = entry.index, True
        self._waiting.keep(entry.index, entry.term, decoded.request_id)
        return False

    def step(self) -> bool:
        """Continue the preparation for about a millisecond, and return whether it is complete."""
        deletion = self._applier.prepared
        assert deletion is not None, "nothing is being prepared"
        pace = self._applier.deletion_pace
        until = time.perf_counter() + pace.step_seconds
        while not deletion.step(pace.step_keys):
            if time.perf_counter() >= until:
                return False
        self.is_preparing = False
        return True

    def drop(self) -> None:
        """Abandon the preparation, because an installed snapshot already includes the entry."""
        self._applier.prepared = None
        self._prepared_index, self.is_preparing = 0, False
