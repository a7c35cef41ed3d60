"""Compute hashes of the store in steps of a few milliseconds that yield to the event loop."""

from __future__ import annotations

import time
from contextlib import closing
from typing import Final, Protocol

import trio
from google_crc32c import extend as extend_crc

from dualmode import errors
from dualmode.api.key_range import prefix_end
from dualmode.rpc.calls import Turn
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.digest import KeysRun, UndoRun
from dualmode.storage.mvcc.hashing import HASH_STEP_BYTES, HashRun, StoreHash
from dualmode.storage.mvcc.store import Store
from dualmode.storage.view import View

#: The target duration of a step, and the initial and maximum number of rows in one.
HASH_STEP_SECONDS: Final = 0.002
HASH_FIRST_ROWS: Final = 64
HASH_STEP_ROWS: Final = 2048
#: The limit on concurrent hash requests, each of which keeps a view of the store open.
MAX_CONCURRENT_HASHES: Final = 2

#: Compaction hashes that are kept, as in etcd.
KEPT_COMPACTION_HASHES: Final = 10

#: The most changes that are undone for the digest at an earlier revision: a few seconds of work.
MAX_UNDONE_CHANGES: Final = 100_000
#: The time for that. A starting peer that got no response would take this member for unreachable, and compare nothing.
MAX_UNDO_SECONDS: Final = 5.0

_META: Final = b"meta"
#: Rows of `meta` that can differ between members with the same data.
_NOT_HASHED: Final = frozenset((b"consistent_index", b"term", b"storageVersion"))


class HashComputation(Protocol):
    """A hash computation in progress."""

    def step(self, budget_rows: int) -> bool:
        """Hash up to `budget_rows` rows, and return whether the hash is complete."""


class BucketsRun:
    """The computation for Maintenance.Hash, which covers the name and rows of every bucket (etcd's `backend.Hash`)."""

    def __init__(self, view: View) -> None:
        self._view = view
        stored = view.get(rows.STATE)
        self.revision = 1 if stored is None else rows.StoreState.decode(stored).revision
        self._buckets = list(rows.ETCD_BUCKETS)
        self._next_row = b""
        self.crc: int = 0

    def step(self, budget_rows: int) -> bool:
        """Hash up to `budget_rows` rows or `HASH_STEP_BYTES` of one bucket, and return whether the hash is complete."""
        bucket = self._buckets[0]
        start, end = _rows_of(bucket, self.revision)
        if not self._next_row:
            self._next_row = start
            self.crc = extend_crc(self.crc, bucket)
        chunk = self._view.rows(self._next_row, end, budget_rows, HASH_STEP_BYTES)
        crc = self.crc
        prefix_bytes = len(start)
        for row, value in chunk:
            key = row[prefix_bytes:]
            if bucket != _META or key not in _NOT_HASHED:
                crc = extend_crc(extend_crc(crc, key), value)
        self.crc = crc
        if chunk:
            self._next_row = chunk[-1][0] + b"\x00"
            return False
        self._next_row = b""
        del self._buckets[0]
        if not self._buckets:
            self._view.close()
        return not self._buckets


def _rows_of(bucket: bytes, revision: int) -> tuple[bytes, bytes]:
    if bucket == b"key":
        # Rows beyond the current revision belong to a paused entry.
        return rows.REVISION, rows.revision_row(revision + 1, 0)
    prefix = rows.bucket_prefix(bucket)
    return prefix, prefix_end(prefix)


class StepSize:
    """The number of rows per step, adapted to a target duration because record sizes vary widely."""

    def __init__(self, max_rows: int = HASH_STEP_ROWS) -> None:
        self._max_rows = max_rows
        self.rows = min(HASH_FIRST_ROWS, max_rows)

    def note(self, took_seconds: float) -> None:
        """Adapt `rows` to a step that took `took_seconds`."""
        if took_seconds > HASH_STEP_SECONDS:
            self.rows = max(1, self.rows // 2)
        elif took_seconds < HASH_STEP_SECONDS / 4:
            self.rows = min(self._max_rows, self.rows * 2)


class Hasher:
    """The source of a store's hashes. Requests beyond `MAX_CONCURRENT_HASHES` wait."""

    def __init__(self, store: Store, max_rows: int = HASH_STEP_ROWS, turn: Turn = trio.lowlevel.checkpoint) -> None:
        """Create the hasher. `turn` is awaited between steps."""
        self._store = store
        self._max_rows = max_rows
        self._turn = turn
        self._slots = trio.Semaphore(MAX_CONCURRENT_HASHES)
        #: A starting peer waits for a digest, so that does not queue behind hashes of the whole store.
        self._digest_slots = trio.Semaphore(MAX_CONCURRENT_HASHES)
        #: By compacted revision, oldest first.
        self._compaction_hashes: dict[int, StoreHash] = {}
        #: The durations of `everything` and `by_revision`, in etcd's buckets.
        self.hash_seconds = Histogram(exponential_buckets(0.01, 2, 15))
        self.revision_hash_seconds = Histogram(exponential_buckets(0.01, 2, 15))

    async def by_revision(self, revision: int) -> StoreHash:
        """Return HashKV at `revision`, or at the current one if that is 0. Raises COMPACTED or FUTURE_REVISION."""
        if (kept := self._compaction_hashes.get(revision)) is not None:
            return kept._replace(current_revision=self._store.revision)
        async with self._slots:
            with closing(self._store.start_hash(revision)) as run:
                self.revision_hash_seconds.observe(await self._complete(run))
            return run.result()

    async def keep_compaction_hash(self, previous: int, revision: int) -> None:
        """Hash the history from the `previous` compaction to the one at `revision`, before any of it is deleted.

        etcd computes this hash while it compacts, returns it for HashKV at `revision`, and compares the members by it.
        """
        if revision <= 0:
            return
        store = self._store
        with closing(HashRun(store.backend, revision, previous, store.revision, store.state.record_count)) as run:
            await self._complete(run)
        # Without live keys the result depends on etcd's patch version, and a mismatch would raise a false alarm.
        if not run.has_live_keys:
            return
        self._compaction_hashes[revision] = run.result()
        if len(self._compaction_hashes) > KEPT_COMPACTION_HASHES:
            del self._compaction_hashes[next(iter(self._compaction_hashes))]

    async def digest_at(self, revision: int) -> int | None:
        """Return the digest of the keys at `revision`, or None if it is unknown or would take too long.

        Raises COMPACTED or FUTURE_REVISION.
        """
        with trio.move_on_after(MAX_UNDO_SECONDS):
            return await self._undo_to(revision)
        return None

    async def _undo_to(self, revision: int) -> int | None:
        store = self._store
        async with self._digest_slots:
            if revision <= 0:  # `view_at` would take it for the current revision.
                raise errors.COMPACTED
            with closing(store.view_at(revision)) as view:
                if not store.digest.is_complete or store.revision - revision > MAX_UNDONE_CHANGES:
                    return None
                run = UndoRun(view, store.revision, store.digest.value, revision, MAX_UNDONE_CHANGES)
                await self._complete(run)
        return run.digest.value if run.digest.is_complete else None

    async def complete_digest(self) -> None:
        """Compute the digest of a store that an earlier release has written. The next apply batch saves it."""
        digest = self._store.digest
        if digest.is_complete:
            return
        value_at_view = digest.value
        with closing(self._store.backend.view()) as view:
            run = KeysRun(view)
            await self._complete(run)
        digest.add(run.digest.value - value_at_view)
        digest.is_complete = True

    async def everything(self) -> tuple[int, int]:
        """Return the hash of all buckets, and the revision at which it was taken."""
        async with self._slots:
            run = BucketsRun(self._store.backend.view())
            self.hash_seconds.observe(await self._complete(run))
            return run.crc, run.revision

    async def _complete(self, run: HashComputation) -> float:
        """Take all steps of `run`, and return how many seconds that took."""
        size, began = StepSize(self._max_rows), time.perf_counter()
        while True:
            started = time.perf_counter()
            if run.step(size.rows):
                return time.perf_counter() - began
            size.note(time.perf_counter() - started)
            await self._turn()
