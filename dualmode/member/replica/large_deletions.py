"""Does: prepares requests that delete very many keys, a little at a time, while Raft and everybody else go on.

Applying stops before such an entry. From then on the replica calls `step` between its turns; when all is prepared the
entry is applied, in a moment. Entries behind it wait meanwhile, as they do behind any other.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from dualmode.member.replica.proposals import WaitingProposals
from dualmode.member.state import requests
from dualmode.member.state.applier import Applier
from dualmode.raft import Entry

#: Data of the entries that one pass of the store applies: thousands of puts in transactions are 50 ms.
PASS_BYTES: Final = 512 * 1024

#: Keys between two looks at the clock.
_STEP_KEYS: Final = 100
#: How long one step may hold the event loop.
_STEP_SECONDS: Final = 0.001


class LongRequests:
    """One at a time. Owned by `Applying`."""

    def __init__(self, applier: Applier, waiting: WaitingProposals) -> None:
        self._applier = applier
        self._waiting = waiting
        #: Whether `step` has something to do: no entry is applied meanwhile.
        self.is_preparing = False
        self._prepared_index = 0

    def short(self, entries: Sequence[Entry]) -> int:
        """How many of these may be applied in one pass: nearly always all. 0: the first one needs to be prepared, or
        is."""
        size = 0
        for place, entry in enumerate(entries):
            data = entry.data
            if requests.may_delete_many(data) and (entry.index == self._prepared_index or self._is_long(entry)):
                return place
            size += len(data)
            if size > PASS_BYTES:
                return place + 1
        return len(entries)

    def _is_long(self, entry: Entry) -> bool:
        if entry.index <= self._applier.store.applied_index:
            return False
        decoded = requests.decode(entry.data)
        return self._applier.is_long(decoded.kind, decoded.request)

    def is_prepared(self, entry: Entry) -> bool:
        """Whether it may be applied now. Else it has been begun, unless it will be refused."""
        if entry.index == self._prepared_index:
            return not self.is_preparing
        decoded = requests.decode(entry.data)
        if not self._applier.prepare(decoded.kind, decoded.request, decoded.caller):
            return True
        self._prepared_index, self.is_preparing = entry.index, True
        self._waiting.keep(entry.index, decoded.request_id)
        return False

    def step(self) -> bool:
        """Goes on for a few milliseconds; True when the entry may be applied."""
        deletion = self._applier.prepared
        assert deletion is not None, "nothing is being prepared"
        until = time.perf_counter() + _STEP_SECONDS
        while time.perf_counter() < until:
            if deletion.step(_STEP_KEYS):
                self.is_preparing = False
                break
        return not self.is_preparing

    def drop(self) -> None:
        """The store is another one, which has seen the entry."""
        self._applier.prepared = None
        self._prepared_index, self.is_preparing = 0, False
