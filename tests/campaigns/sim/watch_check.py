"""The check of a watch against etcd's API guarantees.

    - Ordered: events arrive in order of revision.
    - Unique: no event arrives twice.
    - Atomic: all events of a revision arrive in one response.
    - Reliable: no event is skipped.
    - Resumable: a watch from a past revision receives everything since, unless it has been compacted.
    - Bookmarkable: nothing up to a response's header revision arrives later, so a watch can resume from there.

One comparison covers them all: a response with header revision R must contain exactly the ledger's changes to the
watched keys after the previous response's revision, up to R.
"""

from __future__ import annotations

from typing import Any, Protocol

from dualmode.api import etcdserverpb as pb
from tests.campaigns.sim.trace import Violation


class Ledger(Protocol):
    """The source of the committed changes."""

    @property
    def revision(self) -> int: ...
    def changes_of(self, revision: int, low: bytes, high: bytes | None) -> tuple[tuple[bytes, bool, bytes], ...]:
        """Return a revision's changes in a key range, or of the single key `low` if `high` is None."""


class WatchCheck:
    """The expected state of one watch across its connections. It resumes from `next_revision`."""

    def __init__(
        self, ledger: Ledger, key: bytes, range_end: bytes, next_revision: int, filters: tuple[int, ...]
    ) -> None:
        self._ledger = ledger
        self._key = key
        self._range_end = range_end
        self._filters = filters
        self.next_revision = next_revision
        #: Where etcd's client would resume: after the last event or progress notification.
        self._resume_revision = next_revision
        self.events = 0
        self.compactions = 0

    def request(self, watch_id: int) -> Any:
        """Return the request that resumes the watch."""
        self._resume_revision = self.next_revision
        create = pb.WatchCreateRequest(
            key=self._key,
            range_end=self._range_end,
            start_revision=self.next_revision,
            filters=self._filters,
            progress_notify=True,
            watch_id=watch_id,
        )
        return pb.WatchRequest(create_request=create)

    def take(self, response: Any, *, is_proxied: bool = False) -> None:
        """Check one response. Raises Violation.

        A proxy resumes as etcd's client does, because etcd's header may be ahead of the events in a response.
        """
        if response.created:
            return
        if response.canceled:
            self._take_cancellation(response, self._resume_revision if is_proxied else self.next_revision)
            return
        reached = response.header.revision
        if reached > self._ledger.revision:
            raise Violation(f"{self}: received revision {reached}, which no member has applied")
        if not response.events and reached + 1 < self._resume_revision:
            raise Violation(f"{self}: progress went back to revision {reached}")
        received = [(event.kv.mod_revision, event.type, event.kv.SerializeToString()) for event in response.events]
        expected = self._expected_events(reached)
        if received != expected:
            raise Violation(f"{self}: received {received} up to revision {reached}, expected {expected}")
        self.events += len(received)
        self._resume_revision = max(self._resume_revision, (received[-1][0] if received else reached) + 1)
        self.next_revision = max(self.next_revision, reached + 1)

    def _expected_events(self, reached: int) -> list[tuple[int, int, bytes]]:
        expected: list[tuple[int, int, bytes]] = []
        for revision in range(self.next_revision, reached + 1):
            for _, is_delete, kv in self._ledger.changes_of(revision, self._key, self._range_end or None):
                unwanted = pb.WatchCreateRequest.NODELETE if is_delete else pb.WatchCreateRequest.NOPUT
                if unwanted not in self._filters:
                    expected.append((revision, int(is_delete), kv))
        return expected

    def _take_cancellation(self, response: Any, needed_revision: int) -> None:
        if not response.compact_revision:
            raise Violation(f"{self}: canceled: {response.cancel_reason}")
        if response.compact_revision <= needed_revision:
            raise Violation(f"{self}: canceled, but only revisions before {response.compact_revision} are compacted")
        self.compactions += 1
        self.next_revision = max(self.next_revision, response.compact_revision)

    def __str__(self) -> str:
        return f"the watch of {self._key!r} to {self._range_end!r} from {self.next_revision}"
