"""An incremental read equals an immediate one, despite concurrent writes and compactions."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.errors import LimitReached
from dualmode.member.kv.range_limit import RangeLimit
from dualmode.member.state.kv import ranges
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.member.kv.incremental_reads import HEADER, RANGE_OPTIONS, SMALL, incremental_range, read_response

KEYS = 100


def write(store: Store, dice: Random) -> None:
    """Create some keys, delete some, and overwrite most."""
    store.begin_batch()
    for number in range(KEYS):
        if dice.randrange(4) == 0:
            store.delete_range(b"k%03d" % number, b"")
        else:
            large = 20_000 if dice.randrange(20) == 0 else 100
            store.put(b"k%03d" % number, dice.randbytes(dice.randrange(large)))
    store.end_batch(store.applied_index + 1, 1)


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    backend = Backend.open(Path(tmp_path_factory.mktemp("store")) / "store")
    store, dice = Store(backend), Random(1)
    for _ in range(4):
        write(store, dice)
    yield store
    backend.close()


@pytest.mark.slow
@pytest.mark.parametrize("kind", RANGE_OPTIONS, ids=str)
@pytest.mark.parametrize("kept_bytes", [0, 1 << 20])
@pytest.mark.parametrize("age", [0, 2, 150])
def test_an_incremental_read_equals_an_immediate_read(
    store: Store, kind: dict[str, Any], kept_bytes: int, age: int
) -> None:
    for seed in range(3):  # move past the revision that the previous test compacted
        write(store, Random(seed))
    revision = store.revision - age if age else 0
    request = pb.RangeRequest(key=b"k0", range_end=b"l", revision=revision, **kind)
    expected = ranges.execute(store, request, HEADER)
    answer = incremental_range(store, request, kept_bytes=kept_bytes)
    write(store, Random(revision))
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(store.applied_index + 1, 1)
    while not store.compaction_step(100):
        pass
    assert pb.RangeResponse.FromString(expected).count
    assert read_response(answer) == expected


def test_a_sparse_historical_revision_is_read_incrementally(store: Store) -> None:
    """Many keys that were created later lie between the requested ones."""
    store.begin_batch()
    store.put(b"n0000", b"")
    store.end_batch(store.applied_index + 1, 1)
    revision = store.revision
    store.begin_batch()
    for number in range(1, 300):
        store.put(b"n%04d" % number, b"")
    store.end_batch(store.applied_index + 1, 1)
    answer = incremental_range(store, pb.RangeRequest(key=b"n", range_end=b"o", revision=revision))
    steps = 0
    while not answer.measure():
        steps += 1
    assert steps > 300 // SMALL.keys
    assert pb.RangeResponse.FromString(b"".join(answer.chunks())).count == 1


@pytest.mark.parametrize(("limit", "fields"), [((50, 0), {}), ((0, 2000), {}), ((50, 0), {"sort_target": "MOD"})])
def test_an_incremental_read_enforces_the_range_limit(
    store: Store, limit: tuple[int, int], fields: dict[str, Any]
) -> None:
    range_limit = RangeLimit(*limit)
    with pytest.raises(LimitReached):
        read_response(
            incremental_range(store, pb.RangeRequest(key=b"k", range_end=b"l", **fields), check=range_limit.check)
        )
    store.begin_batch()
    for number in range(5):
        store.put(b"short%d" % number, b"")
    store.end_batch(store.applied_index + 1, 1)
    read_response(incremental_range(store, pb.RangeRequest(key=b"s", range_end=b"t"), check=range_limit.check))
