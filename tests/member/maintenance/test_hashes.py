"""Incremental hashes do not depend on the step size."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from google_crc32c import value as crc_of

from dualmode.member.maintenance.hashes import (
    HASH_STEP_ROWS,
    HASH_STEP_SECONDS,
    MAX_CONCURRENT_HASHES,
    BucketsRun,
    Hasher,
    StepSize,
)
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    store.begin_batch()
    for number in range(20):
        store.put(b"%d" % number, b"v")
        store.bucket_put(b"authUsers", b"user%d" % number, b"u")
    store.bucket_put(b"auth", b"enabled", b"\1")
    store.end_batch(1, 1)
    yield store
    backend.close()


def full_hash(store: Store, budget_rows: int) -> int:
    run = BucketsRun(store.backend.view())
    while not run.step(budget_rows):
        pass
    return run.crc


def test_the_hash_of_an_empty_store_covers_only_bucket_names(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "empty")
    names = b"alarmauthauthRolesauthUsersclusterkeyleasemembersmembers_removedmeta"
    assert full_hash(Store(backend), 10) == crc_of(names)
    backend.close()


@pytest.mark.parametrize("budget_rows", [1, 2, 3, 20, 21, 1000])
def test_the_hash_is_independent_of_the_step_size(store: Store, budget_rows: int) -> None:
    """`full_hash` hashes all buckets incrementally, reading the given number of rows per step."""
    assert full_hash(store, budget_rows) == full_hash(store, 7)


async def test_a_hash_reports_the_revision_that_it_covers(store: Store) -> None:
    """Writes between the steps must not affect the result."""
    hashes = {store.revision: full_hash(store, 1000)}
    found: list[tuple[int, int]] = []

    async def hash_all() -> None:
        found.append(await Hasher(store, max_rows=1).everything())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hash_all)
        while not found:
            await trio.lowlevel.checkpoint()
            store.begin_batch()
            store.put(b"later", b"v")
            store.end_batch(store.applied_index + 1, 1)
            hashes[store.revision] = full_hash(store, 1000)
    [(checksum, revision)] = found
    assert revision < store.revision
    assert hashes[revision] == checksum


@pytest.mark.parametrize(
    ("bucket", "key", "is_hashed"), [(b"auth", b"x", True), (b"meta", b"x", True), (b"meta", b"term", False)]
)
def test_the_hash_covers_auth_and_meta_rows_but_not_the_term(
    store: Store, bucket: bytes, key: bytes, is_hashed: bool
) -> None:
    before = full_hash(store, 10)
    store.begin_batch()
    store.bucket_put(bucket, key, b"1")
    store.end_batch(2, 1)
    assert (full_hash(store, 10) != before) is is_hashed


def test_the_step_size_adapts_to_the_step_duration() -> None:
    """`note` takes a step's duration in seconds. Fast steps double the rows up to a limit, and slow ones halve them."""
    size = StepSize()
    for _ in range(20):
        size.note(0.0)
    assert size.rows == HASH_STEP_ROWS
    size.note(HASH_STEP_SECONDS / 2)
    assert size.rows == HASH_STEP_ROWS
    for _ in range(30):
        size.note(1.0)
    assert size.rows == 1


async def test_hashing_yields_to_the_event_loop_between_steps(store: Store) -> None:
    """The store has 20 keys, and each step hashes one row. Revision 0 means the current one."""
    iterations = 0

    async def count_iterations() -> None:
        nonlocal iterations
        while True:
            await trio.lowlevel.checkpoint()
            iterations += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(count_iterations)
        await trio.lowlevel.checkpoint()
        found = await Hasher(store, max_rows=1).by_revision(0)
        nursery.cancel_scope.cancel()
    assert iterations >= 18
    assert found == store.hash_by_revision(0)


async def test_concurrent_hashes_are_limited(store: Store) -> None:
    active = peak = 0

    def counted(revision: int) -> object:
        nonlocal active, peak
        active += 1
        peak = max(peak, active)
        return store.start_hash(revision)

    hasher = Hasher(SimpleNamespace(start_hash=counted), max_rows=1)  # type: ignore[arg-type]

    async def compute() -> None:
        nonlocal active
        await hasher.by_revision(0)
        active -= 1

    async with trio.open_nursery() as nursery:
        for _ in range(6):
            nursery.start_soon(compute)
    # A finished hash may still be counted briefly after it has released its slot.
    assert MAX_CONCURRENT_HASHES <= peak <= 2 * MAX_CONCURRENT_HASHES
