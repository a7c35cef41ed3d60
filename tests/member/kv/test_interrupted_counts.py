"""Counts that are interrupted by writes, which may discard the counted blocks, or by a client that leaves."""

from functools import partial
from pathlib import Path

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.key_count import finish_count
from dualmode.member.state.kv.counts import (
    COUNT_STEP_KEYS,
    COUNT_STEPS_AT_ONCE,
    CountBounds,
    CountIncompleteError,
    KeyBlocks,
)
from dualmode.rpc.local_calls import AwaitableReply, LocalCall
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.store import Store
from tests.member.harness import QUICK_DISK, running_member, submit
from tests.member.kv.chunks import merged, read_chunks
from tests.member.state.kv.counting_store import CountingStore, write
from tests.rpc.calling import call_unary

LEASES, LEASE_KEYS, OTHER_KEYS = 20, 3, 200


def fill(store):
    for number in range(OTHER_KEYS):
        store.put(b"k%03d" % number, b"v")
    for lease in range(1, LEASES + 1):
        for number in range(LEASE_KEYS):
            store.put(b"k%03d/%d" % (90 * number, lease), b"v", lease)


async def read_unary(member, request):
    return pb.RangeResponse.FromString(await call_unary(member.services.kv.range, request.SerializeToString()))


async def read_streamed(member, request):
    return merged(await read_chunks(member, request))


@pytest.mark.parametrize("read", [read_unary, read_streamed])
@pytest.mark.parametrize("fields", [{"limit": 2}, {"count_only": True}], ids=str)
@pytest.mark.plain  # It replaces an attribute of a compiled class.
async def test_a_count_does_not_wait_until_large_revisions_stop(tmp_path: Path, read, fields) -> None:
    """Each revocation exceeds the budget, and takes fewer event-loop iterations than counting the blocks does."""
    budget = ApplyBudget(keys=2, turn_seconds=0)
    async with running_member(tmp_path, environment=QUICK_DISK, apply_budget=budget) as member:
        for lease in range(1, LEASES + 1):
            await submit(member, pb.LeaseGrantRequest(ID=lease, TTL=1000))
        member.replica.applying.in_batch(fill)
        member.services.kv.counts.bounds = CountBounds(step_seconds=-1)
        member.services.kv.counts._blocks = KeyBlocks(member.store, 1)
        before = member.store.revision
        for lease in range(1, LEASES + 1):
            revocation = pb.LeaseRevokeRequest(ID=lease)
            member.replica.pending.propose(revocation.SerializeToString(), revocation, AwaitableReply())
        with trio.fail_after(20):
            response = await read(member, pb.RangeRequest(key=b"k", range_end=b"l", serializable=True, **fields))
        revoked = response.header.revision - before
        assert 0 < revoked <= 2
        assert response.count == OTHER_KEYS + (LEASES - revoked) * LEASE_KEYS
        first = member.store.select(b"k", b"l", before + revoked)[: fields.get("limit", 0)]
        assert [kv.SerializeToString() for kv in response.kvs] == first
        assert response.more == ("limit" in fields)


async def test_a_count_includes_many_keys_that_are_created_in_the_part_that_it_has_passed(tmp_path: Path) -> None:
    """Both the old keys and the new keys are too many to count inline, so the request needs a second count."""
    keys = (COUNT_STEPS_AT_ONCE + 2) * COUNT_STEP_KEYS

    def create_keys(prefix: bytes, store: Store) -> None:
        for number in range(keys):
            store.put(b"%s%d" % (prefix, number), b"")

    async with running_member(tmp_path) as member:
        member.replica.applying.in_batch(partial(create_keys, b"k/old/"))
        request = pb.RangeRequest(key=b"k", range_end=b"l", count_only=True, serializable=True)
        member.services.kv.range(call := LocalCall(), request.SerializeToString())
        assert not call.is_over
        member.replica.applying.in_batch(partial(create_keys, b"k/new/"))
        with trio.fail_after(20):
            response = pb.RangeResponse.FromString(await call.result())
        assert (response.count, response.header.revision) == (2 * keys, member.store.revision)


async def test_a_cancelled_count_of_an_old_revision_releases_the_store(tmp_path: Path) -> None:
    """The error outlives the count, as it does in a member until the garbage collector finds its traceback's cycle."""
    backend = Backend.open(tmp_path / "store")
    store = CountingStore(Store(backend))
    for number in range(20):
        write(store, b"k%02d" % number)
    counts = store.counts(deltas=0, past_rows=2, step_seconds=-1)
    with pytest.raises(CountIncompleteError) as caught:
        counts.total(store, b"k", b"l", 15)
    with trio.move_on_after(0) as scope:
        await finish_count(counts, caught.value, trio.lowlevel.checkpoint)
    assert scope.cancelled_caught
    backend.close()
    assert not backend.is_in_use
    Backend.open(tmp_path / "store").close()  # An open cursor would still hold RocksDB's lock.
