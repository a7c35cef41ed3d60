"""An incremental read equals an immediate one, despite concurrent writes and compactions."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.errors import LimitReached
from dualmode.member.kv.incremental import UNKNOWN_TOTAL, IncrementalRange
from dualmode.member.kv.range_limit import RangeLimit
from dualmode.member.state.kv import ranges
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.member.kv.incremental_reads import HEADER, RANGE_OPTIONS, SMALL_STEPS, incremental_range, read_response

KEY_COUNT = 100


def write_random_batch(store: Store, rng: Random) -> None:
    """Create some keys, delete some, and overwrite most."""
    store.begin_batch()
    for number in range(KEY_COUNT):
        if rng.randrange(4) == 0:
            store.delete_range(b"k%03d" % number, b"")
        else:
            max_value_bytes = 20_000 if rng.randrange(20) == 0 else 100
            store.put(b"k%03d" % number, rng.randbytes(rng.randrange(max_value_bytes)))
    store.end_batch(store.applied_index + 1, 1)


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    backend = Backend.open(Path(tmp_path_factory.mktemp("store")) / "store")
    store, rng = Store(backend), Random(1)
    for _ in range(4):
        write_random_batch(store, rng)
    yield store
    backend.close()


@pytest.mark.slow
@pytest.mark.parametrize("options", RANGE_OPTIONS, ids=str)
@pytest.mark.parametrize("kept_bytes", [0, 1 << 20])
@pytest.mark.parametrize("age", [0, 2, 150])
def test_an_incremental_read_equals_an_immediate_read_despite_writes_and_a_compaction(
    store: Store, options: dict[str, Any], kept_bytes: int, age: int
) -> None:
    """An incremental read builds a large response in small steps, from a snapshot of the store.

    It reads `age` revisions back, and may keep `kept_bytes` of records in memory between measuring and sending.
    """
    for seed in range(3):  # move past the revision that the previous test compacted
        write_random_batch(store, Random(seed))
    revision = store.revision - age if age else 0
    request = pb.RangeRequest(key=b"k0", range_end=b"l", revision=revision, **options)
    expected = ranges.execute(store, request, HEADER)
    read = incremental_range(store, request, kept_bytes=kept_bytes)
    write_random_batch(store, Random(revision))
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(store.applied_index + 1, 1)
    while not store.compaction_step(100):
        pass
    assert pb.RangeResponse.FromString(expected).count
    assert read_response(read) == expected


@pytest.mark.parametrize("options", [one for one in RANGE_OPTIONS if "limit" in one], ids=str)
@pytest.mark.parametrize("age", [0, 2])
def test_a_read_without_a_total_counts_its_keys_itself(store: Store, options: dict[str, Any], age: int) -> None:
    write_random_batch(store, Random(age))  # Earlier tests may have compacted all older revisions.
    revision = store.revision - age if age else 0
    request = pb.RangeRequest(key=b"k0", range_end=b"l", revision=revision, **options)
    view = store.view_at(revision)
    read = IncrementalRange(view, request, revision, HEADER, UNKNOWN_TOTAL, RangeLimit(0, 0).check, SMALL_STEPS, 0)
    assert read_response(read) == ranges.execute(store, request, HEADER)


@pytest.mark.parametrize("options", [{"limit": 1}, {"count_only": True}], ids=str)
def test_counting_in_a_view_does_not_load_large_values(tmp_path: Path, options: dict[str, Any]) -> None:
    """The records after the first two are removed, so loading one would raise `CorruptionError`."""
    store = Store(Backend.open(tmp_path / "store"))
    store.begin_batch()
    store.put_all([(b"k%02d" % number, bytes(5000)) for number in range(20)])
    store.end_batch(1, 1)
    batch = store.backend.new_batch()
    batch.delete_range(rows.revision_row(store.revision, 2), rows.REVISION_END)
    store.backend.write(batch)
    request = pb.RangeRequest(key=b"k", range_end=b"l", **options)
    read = IncrementalRange(store.view_at(0), request, 0, HEADER, UNKNOWN_TOTAL, RangeLimit(0, 0).check, SMALL_STEPS)
    assert pb.RangeResponse.FromString(read_response(read)).count == 20
    store.backend.close()


def test_a_sparse_historical_revision_is_read_incrementally(store: Store) -> None:
    """Many keys that were created later are stored between the requested ones."""
    store.begin_batch()
    store.put(b"n0000", b"")
    store.end_batch(store.applied_index + 1, 1)
    revision = store.revision
    store.begin_batch()
    for number in range(1, 300):
        store.put(b"n%04d" % number, b"")
    store.end_batch(store.applied_index + 1, 1)
    read = incremental_range(store, pb.RangeRequest(key=b"n", range_end=b"o", revision=revision))
    steps = 0
    while not read.measure():
        steps += 1
    assert steps > 300 // SMALL_STEPS.keys
    assert pb.RangeResponse.FromString(b"".join(read.chunks())).count == 1


@pytest.mark.parametrize(("limit", "fields"), [((50, 0), {}), ((0, 2000), {}), ((50, 0), {"sort_target": "MOD"})])
def test_an_incremental_read_enforces_the_range_limit(
    store: Store, limit: tuple[int, int], fields: dict[str, Any]
) -> None:
    """`limit` is (maximum keys, maximum bytes), where 0 is unlimited.

    The "k" range exceeds it and the "s" range fits.
    """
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
