"""Wrapping a transaction's ranges in nested transactions changes neither its effect nor its response."""

from __future__ import annotations

from random import Random

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.kv import checks
from dualmode.member.state import requests
from dualmode.member.state.kv import nested_ranges
from dualmode.member.state.kv.transaction import parse_transaction
from tests.differential.operations import Draw, World
from tests.member.state.harness import ApplierHarness


def test_random_transactions(harness: ApplierHarness, other_harness: ApplierHarness) -> None:
    world = World(is_one_cluster=True)
    draw, done, refused = Draw(Random(1), world), 0, 0
    while done < 150:
        request = draw.txn()
        try:
            checks.check_txn(parse_transaction(request))
        except RpcError:
            continue
        made = nested_ranges.nested(request)
        assert not any(one.HasField("request_range") for one in (*made.success, *made.failure))
        expected = harness.apply(requests.TXN, request, pb.TxnResponse)
        found = other_harness.apply(requests.TXN, made, pb.TxnResponse)
        if isinstance(expected, RpcError):
            assert found == expected
            refused += 1
            continue
        answer = nested_ranges.unnested(found.SerializeToString(), request)
        assert pb.TxnResponse.FromString(answer) == expected
        world.revision = expected.header.revision
        done += 1
    assert refused > 20
    assert harness.store.hash_by_revision(0) == other_harness.store.hash_by_revision(0)
