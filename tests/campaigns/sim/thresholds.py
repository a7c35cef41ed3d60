"""The product's size thresholds, and the small values that a seed gives them.

With its real thresholds a member needs gigabytes before it pages a response, evicts a cache entry or splits an append.
With these, a few dozen keys reach the same code. Only plain Python sees the change; compiled modules inline constants.
"""

from __future__ import annotations

import inspect
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import reduce
from importlib import import_module
from typing import Any, Final

from dualmode.storage.mvcc.budget import DEFAULT_BUDGET

_KEYS: Final = (1, 2, 5, 16)
_ROWS: Final = (2, 5, 16)
_BYTES: Final = (200, 1000, 6000)
_CACHE_BYTES: Final = (1000, 8000, 30_000)

#: The small values of each threshold, by its owner: a module with constants, an object with bounds, or a function with
#: default arguments.
THRESHOLDS: Final[dict[str, dict[str, tuple[int, ...]]]] = {
    # Ranges and their caches.
    "member.kv.incremental": {"KEPT_BYTES": _BYTES, "RUN_KEYS": _ROWS, "PREFETCHED_KEYS": _ROWS},
    "member.kv.incremental:DEFAULT_BOUNDS": {"keys": _KEYS, "size_bytes": _BYTES},
    "member.kv.incremental:IncrementalRange.__init__": {"kept_bytes": _BYTES},
    "member.kv.pinned_views": {"MAX_PINNED_VIEWS": (1, 2)},
    "member.kv.pinned_views:PinnedViews.__init__": {"least_keys": (1, 3), "most_bytes": _CACHE_BYTES},
    "member.kv.read_caches": dict.fromkeys(
        ("UNDO_LOG_BYTES", "SEGMENTS_BYTES", "KEYS_ONLY_SEGMENTS_BYTES"), _CACHE_BYTES
    ),
    "member.kv.segment:DEFAULT_BOUNDS": {
        "keys": _ROWS,
        "size_bytes": _BYTES,
        "changes": (1, 3),
        "read_keys": _ROWS,
        "read_bytes": _BYTES,
        "response_bytes": _CACHE_BYTES,
        "response_read_bytes": _CACHE_BYTES,
        "response_read_keys": (8, 24),
    },
    "member.kv.service": {"LARGE_MESSAGE_BYTES": (1, 200)},
    "member.kv.txn_reads": {"STEP_KEYS": _KEYS, "STEP_BYTES": _BYTES},
    "member.kv.txn_reads:BoundedReads.__init__": {"max_keys": _KEYS, "max_bytes": _BYTES},
    "member.state.kv.counts": {"COUNT_STEPS_AT_ONCE": (1, 2), "SHORT_BLOCK_DELTAS": (2, 8), "LONG_BLOCK_PARTS": (2, 3)},
    "member.state.kv.counts:_DEFAULT_BOUNDS": {
        "pages": (1, 4),
        "deltas": (4, 32),
        "past_rows": _ROWS,
        "step_keys": _ROWS,
        "step_seconds": (-1,),  # The simulated clock stands still during a step.
    },
    "member.state.kv.ranges:execute": {"chunk_keys": _ROWS},
    "rpc.step_scheduler:StepScheduler.__init__": {"places": (1, 2)},
    # Watches and leases.
    "member.watch.catchup": dict.fromkeys(
        ("WATCH_SLICE_BYTES", "WATCH_STALLED_SLICE_BYTES", "WATCH_PREFETCH_BYTES"), _BYTES
    ),
    "member.watch.hub:WatchHub.__init__": {"fragment_bytes": _BYTES},
    "member.watch.watcher:DEFAULT_BOUNDS": {
        "response_bytes": _BYTES,
        "turn_bytes": _BYTES,
        "slice_revisions": _KEYS,
        "slice_changes": _KEYS,
        "slice_watchers": (1, 2),
        "large_revision_changes": _ROWS,
        "large_revision_bytes": _BYTES,
        "large_slice_changes": _KEYS,
        "large_chunk_bytes": _BYTES,
        "large_cache_bytes": _BYTES,
        "large_line_bytes": _BYTES,
    },
    "member.lease.expiry": {"LEASE_CHECKPOINTS_PER_BATCH": (1, 2), "LEASE_REVOKES_IN_FLIGHT": (2, 4)},
    "member.lease.listing": {"STEP_ITEMS": _KEYS, "STEP_SEEKS": _KEYS},
    "member.lease.lessor": {"LEASE_DEAD_ENTRIES": (0, 2)},
    # The log.
    "member.replica.log_compaction": {"_PENDING_TRIMS": (1 << 30,)},
    "member.replica.log_writer": {"MERGED_WRITE_BYTES": _BYTES, "BACKLOG_BYTES": _CACHE_BYTES},
    "member.replica.spilled_log": {"BLOCK_BYTES": _BYTES},
    "member.replica.pending_requests": {"LARGE_WRITE_BYTES": _BYTES},
    "member.replica.proposals:IncomingProposals.__init__": {"per_batch": (1, 3), "bytes_per_batch": _BYTES},
    "member.directory.raft_node": {"APPEND_BYTES": _BYTES, "APPEND_WINDOW_BYTES": (6000, 30_000)},
    # The store, its compaction, hashes and snapshots.
    "member.cluster.corruption": {"ALWAYS_HASHED_BYTES": (0,)},
    "member.maintenance.compaction": {"_FIRST_ROWS": (1, 3, 7)},
    "member.maintenance.hashes:Hasher.__init__": {"max_rows": _ROWS},
    "storage.read_limits": {"_MEASURED_ROWS": _ROWS},
    "storage.backend": {"_COUNTED_ROWS": _ROWS},
    "storage.bbolt.dump": {"SNAPSHOT_CHUNK_ROWS": _ROWS},
    "storage.bbolt.load": {"RESTORE_BATCH_BYTES": _BYTES},
    "storage.bbolt.record_tables:write_runs": {"max_records": (5, 16)},
    "storage.mvcc.compaction:DEFAULT_BOUNDS": {
        "step_bytes": _BYTES,
        "gathered_bytes": _BYTES,
        "memory_bytes": _BYTES,
        "range_rows": _ROWS,
        "ranges_in_memory": (1, 3),
        "flushed_bytes": _BYTES,
    },
    "storage.mvcc.hashing": {"HASH_STEP_BYTES": _BYTES},
    "storage.mvcc.history": dict.fromkeys(("_CHUNK_ROWS", "_FIRST_CHUNK_ROWS", "_SEEKS_IN_A_ROW"), _ROWS),
    "storage.mvcc.store:Store.__init__": {"head_cache_bytes": _CACHE_BYTES},
    "storage.view": {"_CHUNK_ROWS": _ROWS},
    # Prefetching.
    "member.prefetching.entries": {"AHEAD_TARGETS": _KEYS},
    "member.prefetching.prefetcher": {"THREADS": (1, 2)},
    "member.prefetching.targets": {"REQUEST_KEYS": _KEYS},
    "storage.cold_reads": {"FETCHED_BYTES": _CACHE_BYTES, "STEP_SECONDS": (-1, 1)},
    "storage.mvcc.fetching": {"THREAD_BYTES": _BYTES},
}
#: Limits on a number of requests. Small ones would hide that the work of a batch is not bounded otherwise.
_REQUEST_COUNTS: Final = ("LEASE_REVOKES_IN_FLIGHT", "per_batch", "bytes_per_batch")


def shrunk(
    seed: int, share: float | None = None, table: dict[str, dict[str, tuple[int, ...]]] = THRESHOLDS
) -> AbstractContextManager[dict[str, int]]:
    """Give a share of the thresholds small values during the block, and yield those. The seed selects the default."""
    rng = random.Random(f"thresholds {seed}")
    share = rng.choice((0.0, 0.2, 0.5, 1.0)) if share is None else share
    return _replaced(lambda name, values: rng.choice(values) if rng.random() < share else None, table)


def shrunk_for_a_large_store() -> AbstractContextManager[dict[str, int]]:
    """Give all thresholds on keys and bytes the largest of their small values during the block."""
    return _replaced(lambda name, values: None if name in _REQUEST_COUNTS else max(values), THRESHOLDS)


@contextmanager
def with_apply_budget(keys: int) -> Iterator[None]:
    """Let an apply batch touch this many keys during the block, unless its member was given another budget."""
    former = _exchange(DEFAULT_BUDGET, "keys", keys)
    try:
        yield
    finally:
        _exchange(DEFAULT_BUDGET, "keys", former)


@contextmanager
def _replaced(
    choose: Callable[[str, tuple[int, ...]], int | None], table: dict[str, dict[str, tuple[int, ...]]]
) -> Iterator[dict[str, int]]:
    chosen = {}
    with ExitStack() as stack:
        for path, thresholds in table.items():
            module, _, attributes = path.partition(":")
            owner = reduce(getattr, filter(None, attributes.split(".")), import_module(f"dualmode.{module}"))
            for name, values in thresholds.items():
                if (value := choose(name, values)) is not None:
                    chosen[f"{path} {name}"] = value
                    stack.callback(_exchange, owner, name, _exchange(owner, name, value))
        yield chosen


def _exchange(owner: Any, name: str, value: int) -> int:
    """Set a constant, a field of a frozen object or a default argument, and return its former value."""
    if not inspect.isfunction(owner):
        former = getattr(owner, name)
        object.__setattr__(owner, name, value)
        return former
    if name in (keywords := owner.__kwdefaults__ or {}):
        former, keywords[name] = keywords[name], value
        return former
    defaults = list(owner.__defaults__)
    position = inspect.getfullargspec(owner).args.index(name) - owner.__code__.co_argcount
    former, defaults[position] = defaults[position], value
    owner.__defaults__ = tuple(defaults)
    return former
