"""The ranges of writing transactions: read only by the responding member, with the same result if they are deferred."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.kv import checks
from dualmode.member.state import requests
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.rpc.calls import Turn
from dualmode.rpc.local_calls import LocalCall
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.member.cluster.group import running_group
from tests.member.harness import running_member
from tests.member.kv.incremental_reads import RANGE_OPTIONS
from tests.member.state.harness import ApplierHarness
from tests.rpc.calling import call_unary


@pytest.fixture
def reference(tmp_path: Path) -> Iterator[ApplierHarness]:
    """An applier that reads every range directly, one transaction per batch."""
    backend = Backend.open(tmp_path / "reference")
    yield ApplierHarness(Store(backend))
    backend.close()


def random_txn(rng: Random, revision: int, value_bytes: int, depth: int = 0) -> pb.TxnRequest:
    request = pb.TxnRequest()
    for _ in range(rng.randrange(1, 7)):
        key, end = sorted(b"k%02d" % rng.randrange(30) for _ in range(2))
        operation, choice = request.success.add(), rng.randrange(10)
        if choice < 4:
            operation.request_put.CopyFrom(pb.PutRequest(key=key, value=rng.randbytes(rng.randrange(value_bytes))))
        elif choice == 4:
            operation.request_delete_range.CopyFrom(pb.DeleteRangeRequest(key=key, range_end=key + b"\xff"))
        elif choice == 5 and depth < 2:
            operation.request_txn.CopyFrom(random_txn(rng, revision, value_bytes, depth + 1))
        else:
            fields: dict[str, Any] = rng.choice([*RANGE_OPTIONS, {"limit": 1}, {"limit": 2, "keys_only": True}])
            read_revision = rng.choice([0, 0, 0, max(1, revision - rng.randrange(12))])
            end = rng.choice([b"", end, b"l", b"\0"])
            operation.request_range.CopyFrom(pb.RangeRequest(key=key, range_end=end, revision=read_revision, **fields))
    return request


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [20, 60_000], ids=["mostly inline", "mostly deferred"])
async def test_ranges_see_exactly_the_writes_before_them(
    tmp_path: Path, reference: ApplierHarness, value_bytes: int
) -> None:
    """Several transactions share a batch, and a compaction follows them before their responses are complete.

    `reference` applies the same transactions one at a time and reads their ranges immediately.
    """
    rng = Random(value_bytes)
    async with running_member(tmp_path) as member:
        for _ in range(15):
            batch: list[tuple[LocalCall, pb.TxnResponse]] = []
            while len(batch) < 8:
                request = random_txn(rng, reference.store.revision, value_bytes)
                try:
                    checks.check_txn(parse_transaction(request))
                except RpcError:
                    continue
                if not checks.is_read_only(parse_transaction(request)):
                    batch.append((LocalCall(), reference.apply(requests.TXN, request, pb.TxnResponse)))
                    member.services.kv.txn(batch[-1][0], request.SerializeToString())
            compaction = pb.CompactionRequest(revision=max(1, reference.store.revision - 6))
            reference.apply(requests.COMPACTION, compaction, pb.CompactionResponse)
            member.services.kv.compact(LocalCall(), compaction.SerializeToString())
            for call, expected in batch:
                if isinstance(expected, RpcError):
                    with pytest.raises(RpcError, match=expected.message):
                        await call.result()
                else:
                    response = pb.TxnResponse.FromString(await call.result())
                    assert response.header.revision == expected.header.revision
                    assert response.responses == expected.responses


@pytest.mark.slow
async def test_only_the_responding_member_reads_the_ranges_of_a_writing_transaction(tmp_path: Path) -> None:
    """No member holds the 100 MB response in memory. A range's error still stops the write on every member."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=bytes(1_000_000)))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", range_end=b"b"))
    future = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", revision=1000))
    async with running_group(tmp_path, election_seconds=2.0) as group:
        for responder in (await group.leader(), await group.follower()):
            with pytest.raises(RpcError) as caught:
                await call_unary(responder.services.kv.txn, pb.TxnRequest(success=[put, future]).SerializeToString())
            assert caught.value == errors.FUTURE_REVISION
            await group.assert_converged()
            call = DiscardingCall()  # its result is the size of the response
            tracemalloc.start()
            try:
                responder.services.kv.txn(call, pb.TxnRequest(success=[put] + [read] * 100).SerializeToString())
                assert int(await call.result()) > 100_000_000
                await group.assert_converged()
                assert tracemalloc.get_traced_memory()[1] < 50_000_000
            finally:
                tracemalloc.stop()


class DiscardingCall(LocalCall):
    """A call whose result is the size of its large response."""

    async def reply_large(self, size_bytes: int, chunks: Iterator[bytes], turn: Turn) -> None:
        assert sum(map(len, chunks)) == size_bytes
        self.reply(b"%d" % size_bytes)


def random_first_key(rng: Random, revision: int) -> pb.RangeRequest:
    """Return a request for the first or last key of an interval, with any order and filters."""
    request = pb.RangeRequest(key=b"k%03d" % rng.randrange(100), range_end=rng.choice([b"k050", b"k300", b"l", b"\0"]))
    request.limit, request.keys_only = 1, rng.random() < 0.5
    request.sort_target, request.sort_order = rng.randrange(4), rng.choice([1, 2])
    for name in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
        if rng.random() < 0.25:
            setattr(request, name, rng.choice([-1, revision, revision + 1, rng.randrange(revision)]))
    return request


@pytest.mark.slow
async def test_the_first_key_of_a_long_queue_is_exact_and_needs_no_scan(tmp_path, reference: ApplierHarness) -> None:
    """Transactions that share a batch read the cache between their writes. `reference` has no cache."""

    class InlineCall(LocalCall):
        def spawn(self, *_):
            raise AssertionError("the range was left to an incremental read")

    def send(operations, call):
        request = pb.TxnRequest(success=operations)
        member.services.kv.txn(call, request.SerializeToString())
        return call, reference.apply(requests.TXN, request, pb.TxnResponse)

    rng = Random(1)
    async with running_member(tmp_path) as member:
        for first in range(4):
            send([{"request_put": {"key": b"k%03d" % number}} for number in range(first, 400, 4)], LocalCall())
        for _ in range(40):
            batch = []
            for _ in range(8):
                written, deleted = (b"k%03d" % number for number in rng.sample(range(400), 2))
                operations = [
                    {"request_put": {"key": written, "value": rng.randbytes(rng.choice([1, 3000]))}},
                    {"request_delete_range": {"key": deleted}},
                    {"request_range": random_first_key(rng, reference.store.revision)},
                ]
                batch.append(send(rng.sample(operations, 3), LocalCall()))
            for call, expected in batch:
                assert pb.TxnResponse.FromString(await call.result()).responses == expected.responses
            request = random_first_key(rng, reference.store.revision)
            call, _ = send([{"request_put": {"key": b"k"}}, {"request_range": request}], InlineCall())
            await call.result()
            request.revision = rng.choice([0, reference.store.revision - 5])
            member.services.kv.range(call := InlineCall(), request.SerializeToString())
            header_field = member.state.headers.field(reference.store.revision)
            assert await call.result() == ranges.execute(reference.store, request, header_field)


@pytest.mark.parametrize("writes", [False, True], ids=["read-only", "writing"])
async def test_a_page_does_not_load_a_large_interval_into_the_cache(tmp_path: Path, writes: bool) -> None:
    """The count of the keys after the page needs none of their values."""
    request = pb.TxnRequest()
    request.success.add().request_range.CopyFrom(pb.RangeRequest(key=b"k", range_end=b"l", limit=1))
    if writes:
        request.success.add().request_put.key = b"other"
    async with running_member(tmp_path) as member:
        kv = member.services.kv
        for number in range(40):
            await call_unary(kv.put, pb.PutRequest(key=b"k%02d" % number, value=bytes(50_000)).SerializeToString())
        for _ in range(5):
            response = pb.TxnResponse.FromString(await call_unary(kv.txn, request.SerializeToString()))
            page = response.responses[0].response_range
            assert ([one.key for one in page.kvs], page.more, page.count) == ([b"k00"], True, 40)
        assert kv._caches.records.size_bytes < 400_000
