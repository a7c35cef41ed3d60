"""Range options and helpers for comparing incremental reads with immediate ones."""

from __future__ import annotations

from typing import Any

from dualmode.member.kv.incremental import IncrementalRange, StepBounds, is_limited
from dualmode.storage.mvcc.store import Store

HEADER = b"\x0a\x02\x18\x07"
SMALL_STEPS = StepBounds(keys=8, size_bytes=1000)


def incremental_range(store: Store, request: Any, **options: Any) -> IncrementalRange:
    """Start an incremental read of `request` that takes small steps."""
    revision = request.revision if 0 < request.revision != store.revision else 0
    total = store.count(request.key, request.range_end, revision) if is_limited(request) else 0
    check = options.pop("check", lambda keys, size_bytes: None)
    return IncrementalRange(
        store.view_at(revision), request, revision, HEADER, total, check, **{"bounds": SMALL_STEPS} | options
    )


def read_response(read: IncrementalRange) -> bytes:
    """Read the whole response, and check that it has the announced size and that its chunks are small."""
    while not read.measure():
        pass
    chunks = list(read.chunks())
    read.close()
    message = b"".join(chunks)
    assert len(message) == read.size_bytes
    assert max(map(len, chunks)) < SMALL_STEPS.size_bytes + 20_100
    return message


RANGE_OPTIONS = [
    {},
    {"limit": 30},
    {"limit": 1000},
    {"keys_only": True},
    {"count_only": True, "limit": 5},
    {"min_mod_revision": 100},
    {"max_create_revision": 1 << 40, "limit": 10},
    {"sort_order": "DESCEND", "limit": 20},
    {"sort_order": "DESCEND"},
    {"sort_target": "MOD"},
    {"sort_target": "VALUE", "sort_order": "DESCEND", "limit": 15},
    {"sort_target": "VERSION", "limit": 10},
    {"sort_target": "VERSION", "sort_order": "DESCEND", "keys_only": True},
    {"sort_target": "CREATE", "sort_order": "ASCEND", "min_mod_revision": 200, "limit": 25},
]
