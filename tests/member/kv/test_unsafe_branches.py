"""A branch that deletes a key and then keeps its value fails, but only if the transaction takes that branch."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from tests.member.harness import running_member, submit
from tests.member.kv.operations import delete, nested, put
from tests.rpc.calling import call_unary

UNSAFE = [
    [delete(b"a", b"\0"), put(ignore_value=True)],
    [delete(b"a", b"\0"), nested([put(ignore_lease=True)])],
    [nested([delete(b"k", b"\0")]), delete(b"z", b"\0"), put(ignore_value=True)],
]
#: The version of `k` is 1.
TRUE_COMPARE, FALSE_COMPARE = [pb.Compare(key=b"k", version=1)], [pb.Compare(key=b"k", version=2)]


@pytest.mark.parametrize("unsafe", UNSAFE)
async def test_a_branch_that_deletes_a_key_and_then_keeps_its_value_or_lease_fails_only_if_taken(
    tmp_path: Path, unsafe: list[pb.RequestOp]
) -> None:
    """Each `unsafe` branch deletes "k" in an open-ended range, then puts it with `ignore_value` or `ignore_lease`."""
    safe = [put(b"other")]
    async with running_member(tmp_path) as member:
        await submit(member, pb.PutRequest(key=b"k", value=b"v"))
        before = member.store.get(b"k")
        for request in (
            pb.TxnRequest(compare=TRUE_COMPARE, success=unsafe, failure=safe),
            pb.TxnRequest(compare=FALSE_COMPARE, success=safe, failure=unsafe),
        ):
            with pytest.raises(errors.RpcError) as caught:
                await call_unary(member.services.kv.txn, request.SerializeToString())
            assert caught.value == errors.KEY_NOT_FOUND
        assert member.store.revision == 2
        for request in (
            pb.TxnRequest(compare=TRUE_COMPARE, success=safe, failure=unsafe),
            pb.TxnRequest(compare=FALSE_COMPARE, success=unsafe, failure=safe),
        ):
            response = pb.TxnResponse.FromString(await call_unary(member.services.kv.txn, request.SerializeToString()))
            assert [received.WhichOneof("response") for received in response.responses] == ["response_put"]
        assert (member.store.revision, member.store.get(b"k")) == (4, before)
