"""Operation counts in the metrics equal those of a real etcd."""

from __future__ import annotations

import re
from collections.abc import Iterator

import httpx
import pytest

from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import Client
from tests.harness.servers import DUALMODE, Server, start_etcd, start_member

pytestmark = pytest.mark.slow

PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"1"))
GET = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
DELETE = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b"))
NESTED = pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT, GET], failure=[DELETE]))
EXISTS = pb.Compare(key=b"a", target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
CALLS = {
    "a put": ("Put", {"key": b"a", "value": b"12"}),
    "a put with prev_kv": ("Put", {"key": b"a", "value": b"1", "prev_kv": True}),
    "a deletion": ("DeleteRange", {"key": b"c", "range_end": b"d"}),
    "a deletion with prev_kv": ("DeleteRange", {"key": b"c", "prev_kv": True}),
    "a read": ("Range", {"key": b"a"}),
    "a txn with one put": ("Txn", {"success": [PUT]}),
    "a txn with two puts": ("Txn", {"success": [PUT, pb.RequestOp(request_put=pb.PutRequest(key=b"b", value=b"12"))]}),
    "a txn with a put, a read and a deletion": ("Txn", {"success": [PUT, GET, DELETE]}),
    "a compare-and-swap": ("Txn", {"compare": [EXISTS], "success": [PUT], "failure": [GET]}),
    "a nested txn": ("Txn", {"success": [NESTED, DELETE]}),
    "a txn with three reads": ("Txn", {"success": [GET, GET, GET]}),
    "a txn with one read": ("Txn", {"success": [GET]}),
    "a txn with a compare and a read": ("Txn", {"compare": [EXISTS], "success": [GET]}),
    "a txn with only a compare": ("Txn", {"compare": [EXISTS]}),
    "a txn with only two compares": ("Txn", {"compare": [EXISTS, EXISTS]}),
    "a txn with two compares and a put": ("Txn", {"compare": [EXISTS, EXISTS], "success": [PUT]}),
    "a txn with two compares, a put and a read": ("Txn", {"compare": [EXISTS, EXISTS], "success": [PUT, GET]}),
}
METRICS = (
    "mvcc_put_total",
    "mvcc_delete_total",
    "mvcc_range_total",
    "mvcc_txn_total",
    "debugging_mvcc_total_put_size_in_bytes",
)


def read_counters(server: Server) -> list[float]:
    page = httpx.get(f"{server.url}/metrics").text
    found = []
    for name in METRICS:
        line = re.search(rf"^etcd_{name} (\S+)", page, re.MULTILINE)
        assert line is not None, name
        found.append(float(line[1]))
    return found


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Server]]:
    with (
        start_etcd(tmp_path_factory.mktemp("etcd")) as etcd,
        start_member((*DUALMODE, "member"), "dualmode", tmp_path_factory.mktemp("dualmode")) as dualmode,
    ):
        for server in (etcd, dualmode):
            with Client(server.target) as client:
                client.Put(key=b"a", value=b"1")
        yield [etcd, dualmode]


@pytest.mark.interop
@pytest.mark.parametrize("name", CALLS)
def test_operation_counts_match_etcd(servers: list[Server], name: str) -> None:
    method, fields = CALLS[name]
    increases = []
    for server in servers:
        with Client(server.target) as client:
            before = read_counters(server)
            getattr(client, method)(**fields)
            increases.append([new - old for new, old in zip(read_counters(server), before, strict=True)])
    assert dict(zip(METRICS, increases[1], strict=True)) == dict(zip(METRICS, increases[0], strict=True))


@pytest.mark.interop
def test_keys_deleted_with_their_lease_are_counted(servers: list[Server]) -> None:
    """Revoking the lease counts as three deletions in one transaction."""
    increases = []
    for server in servers:
        with Client(server.target) as client:
            client.LeaseGrant(ID=7, TTL=60)
            for key in (b"x", b"y", b"z"):
                client.Put(key=key, lease=7)
            before = read_counters(server)
            client.LeaseRevoke(ID=7)
            increases.append([new - old for new, old in zip(read_counters(server), before, strict=True)])
    assert increases[0] == increases[1] == [0, 3, 0, 1, 0]  # puts, deletes, ranges, txns, put bytes
