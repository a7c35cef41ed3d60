"""The ledger of the fault tests: a record of writes, and the check that a store agrees with it.

A write is recorded before it is sent, and again when it is acknowledged. Without a response its outcome is unknown: it
may be applied once or not at all, but not after a later write of the same key was acknowledged. The ledger does no I/O
and is thread-safe, provided that each key has one writer at a time.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Protocol


class KeyValue(Protocol):
    """A stored key, as any client returns it."""

    key: bytes
    value: bytes
    mod_revision: int
    version: int


@dataclass(eq=False, slots=True)
class Write:
    """An atomic change of one or more keys. Its times are readings of `Ledger.now`."""

    #: The new value of each key, or None to delete it.
    changes: Mapping[bytes, bytes | None]
    lease: int = 0
    sent_at: float = 0
    acknowledged_at: float = math.inf
    #: The revision that the write created, or 0 if that is unknown or it changed nothing.
    revision: int = 0


class Ledger:
    """The writes and leases of one cluster. The checks raise AssertionError."""

    def __init__(self) -> None:
        #: The number of acknowledged writes.
        self.acknowledged = 0
        #: The number of acknowledged writes that `check_new_history` allowed to be lost.
        self.lost = 0
        self._lock = threading.RLock()
        self._clock = itertools.count(1)
        #: The writes of each key that were or may be applied, in the order in which they were sent.
        self._writes: defaultdict[bytes, list[Write]] = defaultdict(list)
        #: For each lease, whether it exists. None means that a revocation got no response.
        self._leases: dict[int, bool | None] = {}
        self._checked_revision = 0

    # --- Recording ---------------------------------------------------------------------------------------------

    def now(self) -> int:
        """Return the logical time, which increases with every call."""
        with self._lock:
            return next(self._clock)

    def begin(self, changes: Mapping[bytes, bytes | None], lease: int = 0) -> Write:
        """Record a write that is about to be sent."""
        with self._lock:
            write = Write(changes, lease, self.now())
            for key in changes:
                self._writes[key].append(write)
        return write

    def acknowledge(self, write: Write, revision: int) -> None:
        """Record that `write` succeeded and created `revision`, which is 0 for a deletion of a missing key."""
        with self._lock:
            write.acknowledged_at, write.revision = self.now(), revision
            self.acknowledged += 1

    def discard(self, write: Write) -> None:
        """Record that `write` was not applied and never will be."""
        with self._lock:
            for key in write.changes:
                self._writes[key].remove(write)

    def record_lease(self, lease: int, exists: bool | None) -> None:
        """Record that a lease was granted (True), is about to be revoked (None) or was revoked (False)."""
        with self._lock:
            self._leases[lease] = exists

    # --- Checking ----------------------------------------------------------------------------------------------

    def check(self, kvs: Iterable[KeyValue], revision: int | None = None, as_of: float = math.inf) -> None:
        """Check all keys of a store, and its `revision` if given.

        If writers are running, `as_of` is the result of `now` from before the keys were read.
        """
        stored = {kv.key: kv for kv in kvs}
        with self._lock:
            as_of = min(as_of, self.now())
            sources = {key: self._source(key, stored.get(key), as_of) for key in sorted({*self._writes, *stored})}
            _check_atomicity(stored, sources)
            newest = _check_order(self._acknowledged_writes(as_of))
            if revision is not None:
                newest = max(newest, self._checked_revision)
                assert revision >= newest, f"the store's revision decreased from {newest} to {revision}"
                self._checked_revision = revision

    def check_key(self, key: bytes, kv: KeyValue | None) -> None:
        """Check the result of a linearizable read of `key` by its writer."""
        with self._lock:
            self._source(key, kv, self.now())

    def check_leases(self, leases: Collection[int]) -> None:
        """Check the IDs of all leases of a store."""
        with self._lock:
            for lease, exists in self._leases.items():
                assert exists in (None, lease in leases), f"lease {lease:x} is {'lost' if exists else 'resurrected'}"

    def settle(self, kvs: Iterable[KeyValue]) -> None:
        """Take the outcome of every unacknowledged write from `kvs`, so that later checks require the same outcome.

        This is valid only if no write can still be in flight, as after the restart of a single member.
        """
        stored = {kv.key: kv for kv in kvs}
        with self._lock:
            for key, writes in self._writes.items():
                if writes and writes[-1].acknowledged_at == math.inf:
                    kv = stored.get(key)
                    source = self._source(key, kv, self.now())
                    if source.acknowledged_at == math.inf:
                        source.acknowledged_at, source.revision = self.now(), kv.mod_revision if kv else 0
                    while writes and writes[-1] is not source:
                        writes.pop()

    def check_new_history(self, kvs: Iterable[KeyValue], ended_at: int, kept_revision: int = 0) -> int:
        """Check the keys after a restore or a recovery from quorum loss, which may lose the latest writes.

        Of the writes acknowledged before the time `ended_at`, all up to some revision must remain, and at least those
        up to `kept_revision`. The later ones are discarded, and their number is returned. Every write must have put a
        key of its own.
        """
        stored = {kv.key: kv for kv in kvs}
        with self._lock:
            writes = self._acknowledged_writes(ended_at)
            kept = [write.revision for write in writes if write.changes.keys() <= stored.keys()]
            kept_revision = max([kept_revision, *kept])
            lost = [write for write in writes if write.revision > kept_revision]
            for write in lost:
                self.discard(write)
            self.lost += len(lost)
            self.check(stored.values(), as_of=ended_at)
        return len(lost)

    def _acknowledged_writes(self, as_of: float) -> set[Write]:
        return {write for writes in self._writes.values() for write in writes if write.acknowledged_at < as_of}

    def _source(self, key: bytes, kv: KeyValue | None, as_of: float) -> Write:
        """Return the write that explains the state of `key`: the last acknowledged one, or one sent after it."""
        writes = self._writes.get(key, [])
        puts = sum(write.changes[key] is not None for write in writes)
        for write in (*reversed(writes), Write({key: None}, acknowledged_at=0)):
            if self._explains(write, key, kv):
                assert kv is None or kv.version <= puts, f"{key!r} is duplicated: version {kv.version}, {puts} puts"
                return write
            if write.acknowledged_at < as_of:
                break
        found = "it is missing" if kv is None else f"it has {kv.value[:20]!r} from revision {kv.mod_revision}"
        if not write.sent_at:
            raise AssertionError(f"{key!r} is unexpected: no such write can have been applied, but {found}")
        if self._explains(write, key, None):
            raise AssertionError(f"{key!r} is resurrected: it was deleted, but {found}")
        raise AssertionError(f"{key!r} has lost the write that was acknowledged at revision {write.revision}: {found}")

    def _explains(self, write: Write, key: bytes, kv: KeyValue | None) -> bool:
        """Return whether `key` can be in the state `kv` if `write` was applied last."""
        value, lease_exists = write.changes[key], self._leases.get(write.lease, True)
        if kv is None:
            return value is None or not lease_exists
        return kv.value == value and write.revision in (0, kv.mod_revision) and lease_exists is not False


def _check_atomicity(stored: Mapping[bytes, KeyValue], sources: Mapping[bytes, Write]) -> None:
    """Check that each write that is visible in one key is also visible or overwritten in its other keys."""
    for key, kv in stored.items():
        write = sources[key]
        for other in write.changes:
            if other not in stored:
                is_applied = sources[other].acknowledged_at > write.sent_at
            elif sources[other] is write:
                is_applied = stored[other].mod_revision == kv.mod_revision
            else:
                is_applied = stored[other].mod_revision > kv.mod_revision
            assert is_applied, f"half a transaction: revision {kv.mod_revision} changed {key!r} but not {other!r}"


def _check_order(writes: Collection[Write]) -> int:
    """Check that revisions are unique and follow the order in time, and return the highest."""
    ordered = sorted((write for write in writes if write.revision), key=attrgetter("revision"))
    repeated = [revision for revision, count in Counter(write.revision for write in ordered).items() if count > 1]
    assert not repeated, f"revisions were assigned to more than one write: {repeated[:5]}"
    last_sent_at = 0.0
    for write in ordered:
        assert write.acknowledged_at > last_sent_at, (
            f"writes are reordered: one sent after revision {write.revision} was acknowledged got a lower revision"
        )
        last_sent_at = max(last_sent_at, write.sent_at)
    return ordered[-1].revision if ordered else 0
