"""--max-range-keys and --max-range-bytes on every read path."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.errors import LimitReached
from dualmode.member.kv.range_limit import RangeLimit
from tests.member.harness import running_member
from tests.rpc.calling import call_unary


def test_reads_within_the_limits_are_allowed() -> None:
    """`RangeLimit` and `check` both take a number of keys and of bytes. A limit of 0 is off, and `check` raises."""
    RangeLimit(1000, 5000).check(1000, 5000)
    RangeLimit(0, 0).check(10**9, 10**12)
    assert not RangeLimit(0, 0).is_on
    assert RangeLimit(0, 1).is_on


@pytest.mark.parametrize(("keys", "size_bytes", "option"), [(1001, 0, "max-range-keys"), (2, 5001, "max-range-bytes")])
def test_exceeding_a_limit_fails_and_names_the_option(keys: int, size_bytes: int, option: str) -> None:
    """The limits are 1,000 keys and 5,000 bytes. A refusal is also counted and reported to the callback."""
    exceeded = list[str]()
    with pytest.raises(LimitReached, match=f"--{option}") as caught:
        (limit := RangeLimit(1000, 5000, exceeded.append)).check(keys, size_bytes)
    assert exceeded == [option]
    assert limit.refusals[option] == sum(limit.refusals.values()) == 1
    assert caught.value.retry_after_seconds is None, "retrying the same range cannot succeed"


async def test_the_key_limit_applies_on_every_read_path(tmp_path: Path) -> None:
    """The limit of 3 counts the keys that a Range or a Txn returns. Revision 4 has 3 keys, and revision 5 has 4."""
    async with running_member(tmp_path, max_range_keys=3) as member:
        for number in range(5):
            await call_unary(member.services.kv.put, pb.PutRequest(key=b"a%d" % number, value=b"v").SerializeToString())

        async def count_returned_keys(**fields: Any) -> int:
            request = pb.RangeRequest(key=b"a", range_end=b"b", **fields)
            response = await call_unary(member.services.kv.range, request.SerializeToString())
            txn = pb.TxnRequest(success=[pb.RequestOp(request_range=request)])
            in_txn = pb.TxnResponse.FromString(await call_unary(member.services.kv.txn, txn.SerializeToString()))
            found = pb.RangeResponse.FromString(response).kvs
            assert list(in_txn.responses[0].response_range.kvs) == list(found)
            return len(found)

        assert await count_returned_keys(limit=3) == 3
        assert await count_returned_keys(count_only=True) == 0
        assert await count_returned_keys(revision=4) == 3
        for fields in ({}, {"limit": 4}, {"keys_only": True}, {"sort_order": pb.RangeRequest.DESCEND}, {"revision": 5}):
            with pytest.raises(LimitReached):
                await count_returned_keys(**fields)
        txn = pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a", range_end=b"b"))])
        with pytest.raises(LimitReached):
            await call_unary(member.services.kv.txn, txn.SerializeToString())


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"limit": 3},
        {"sort_order": pb.RangeRequest.DESCEND},
        {"sort_order": pb.RangeRequest.DESCEND, "limit": 3},
        {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.ASCEND, "limit": 3},
        {"sort_target": pb.RangeRequest.VALUE},
        {"min_mod_revision": 1},
        {"min_mod_revision": 1, "limit": 3},
        {"revision": 4},
    ],
    ids=str,
)
async def test_the_byte_limit_applies_on_every_read_path(tmp_path: Path, fields: dict[str, int]) -> None:
    """With any range options, two 100-byte values fit the limit of 250 bytes and three do not."""
    async with running_member(tmp_path, max_range_bytes=250) as member:
        for number in range(4):
            await call_unary(
                member.services.kv.put, pb.PutRequest(key=b"a%d" % number, value=bytes(100)).SerializeToString()
            )

        def range_and_txn(range_end: bytes) -> list[tuple[Any, bytes]]:
            request = pb.RangeRequest(key=b"a0", range_end=range_end, **fields)
            txn = pb.TxnRequest(success=[pb.RequestOp(request_range=request)])
            return [
                (member.services.kv.range, request.SerializeToString()),
                (member.services.kv.txn, txn.SerializeToString()),
            ]

        for method, message in range_and_txn(b"a2"):
            assert await call_unary(method, message)
        for method, message in range_and_txn(b"a3"):
            with pytest.raises(LimitReached):
                await call_unary(method, message)


def encoded_txn(*requests: pb.RangeRequest, write: bool = False) -> bytes:
    operations = [pb.RequestOp(request_range=request) for request in requests]
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"written"))] if write else []
    return pb.TxnRequest(success=puts + operations).SerializeToString()


@pytest.mark.parametrize("write", [False, True])
@pytest.mark.parametrize("fields", [{}, {"range_end": b"b"}, {"revision": 2}], ids=str)
async def test_the_byte_limit_applies_to_the_sum_of_a_transactions_ranges(
    tmp_path: Path, fields: dict[str, Any], write: bool
) -> None:
    """A writing transaction is still applied when its response exceeds the limit, and the error reports that."""
    async with running_member(tmp_path, max_range_bytes=250) as member:
        await call_unary(member.services.kv.put, pb.PutRequest(key=b"a", value=bytes(100)).SerializeToString())
        request = pb.RangeRequest(key=b"a", **fields)
        response = pb.TxnResponse.FromString(
            await call_unary(member.services.kv.txn, encoded_txn(request, request, write=write))
        )
        assert [len(received.response_range.kvs) for received in response.responses[-2:]] == [1, 1]
        revision = member.store.revision
        with pytest.raises(LimitReached) as caught:
            await call_unary(member.services.kv.txn, encoded_txn(request, request, request, write=write))
        assert member.store.revision == revision + write
        assert (f"was applied (revision {revision + 1})" in caught.value.message) == write


@pytest.mark.parametrize("value_bytes", [1000, 1_200_000])
async def test_a_page_of_one_key_is_returned_even_if_it_exceeds_the_byte_limit(
    tmp_path: Path, value_bytes: int
) -> None:
    async with running_member(tmp_path, max_range_bytes=250) as member:
        for key in (b"a1", b"a2"):
            await call_unary(
                member.services.kv.put, pb.PutRequest(key=key, value=bytes(value_bytes)).SerializeToString()
            )
        for fields in ({}, {"revision": 2}, {"sort_target": "MOD", "sort_order": "ASCEND"}, {"min_mod_revision": 1}):
            request = pb.RangeRequest(key=b"a", range_end=b"b", limit=1, **fields)
            page = pb.RangeResponse.FromString(await call_unary(member.services.kv.range, request.SerializeToString()))
            [in_txn] = pb.TxnResponse.FromString(
                await call_unary(member.services.kv.txn, encoded_txn(request))
            ).responses
            assert [kv.key for kv in page.kvs] == [kv.key for kv in in_txn.response_range.kvs] == [b"a1"]
