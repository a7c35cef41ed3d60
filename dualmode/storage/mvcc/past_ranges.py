"""Decides: the keys of an interval as they were at an older revision.

Called by the store, which has checked that the revision is neither compacted nor still to come. `written` is the newest
revision that the backend has; above it are the `commits` of the pass that runs.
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
    """The KeyValues of the interval at `revision` in key order, at most `limit` of them (0: all)."""
    if revision > written:
        return _select_within_pass(backend, commits, key, range_end, revision, limit)
    low, high = interval(key, range_end)
    return history.records_at(backend, low, high, revision, limit)


def count_at(backend: Backend, commits: list[Commit], written: int, key: bytes, range_end: bytes, revision: int) -> int:
    """How many keys the interval had at `revision`."""
    if revision > written:
        return len(_select_within_pass(backend, commits, key, range_end, revision, 0))
    low, high = interval(key, range_end)
    return sum(1 for _ in history.versions_at(backend, low, high, revision))


def _select_within_pass(
    backend: Backend, commits: list[Commit], key: bytes, range_end: bytes, revision: int, limit: int
) -> list[bytes]:
    """A revision that this pass has made but not written: what the backend has, and the commits up to there."""
    low, high = head_rows(key, range_end or key + b"\x00")
    until: dict[bytes, bytes | None] = {}
    for commit in commits:
        if commit.revision <= revision:
            for change in commit.changes:
                until[b"K" + change.key] = None if change.is_delete else change.kv
    changed = sorted(row for row in until if low <= row < high)
    return large_records.records_of(backend, values_of(merge(backend.scan(low, high), changed, until), limit))
