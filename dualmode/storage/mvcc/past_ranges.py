"""Range reads at a past revision.

The store has already checked that the revision is neither compacted nor in the future. `written` is the newest revision
in the backend, and `commits` are the later ones of the current batch.
"""

from __future__ import annotations

from dualmode.storage.backend import Backend
from dualmode.storage.changed_rows import merge
from dualmode.storage.mvcc import history, large_records
from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.head_cache import head_rows
from dualmode.storage.mvcc.interval import interval
from dualmode.storage.mvcc.pending_writes import values_of


def select_at(
    backend: Backend, commits: list[Commit], written: int, key: bytes, range_end: bytes, revision: int, limit: int
) -> list[bytes]:
    """Return the first `limit` KeyValues (0: all) of the interval at `revision`, in key order."""
    if revision > written:
        return _select_within_batch(backend, commits, key, range_end, revision, limit)
    low, high = interval(key, range_end)
    return history.records_at(backend, low, high, revision, limit)


def count_at(backend: Backend, commits: list[Commit], written: int, key: bytes, range_end: bytes, revision: int) -> int:
    """Return the number of keys in the interval at `revision`."""
    if revision > written:
        return len(_select_within_batch(backend, commits, key, range_end, revision, 0))
    low, high = interval(key, range_end)
    return history.count_at(backend, low, high, revision)


def _select_within_batch(
    backend: Backend, commits: list[Commit], key: bytes, range_end: bytes, revision: int, limit: int
) -> list[bytes]:
    """Read at a revision of the current batch, by overlaying its commits up to there on the backend."""
    low, high = head_rows(key, range_end or key + b"\x00")
    until: dict[bytes, bytes | None] = {}
    for commit in commits:
        if commit.revision <= revision:
            for change in commit.changes:
                until[b"K" + change.key] = None if change.is_delete else change.kv
    changed = sorted(row for row in until if low <= row < high)
    return large_records.records_of(backend, values_of(merge(backend.scan(low, high), changed, until), limit))
