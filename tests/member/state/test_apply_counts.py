"""Operation counts in the metrics equal those of a real etcd."""

from __future__ import annotations

import re
from collections.abc import Iterator

import httpx
import pytest

from dualmode.api import etcdserverpb as pb
from tests.interop.grpc_client import Client
from tests.interop.servers import DUALMODE, Server, start_etcd, start_member

pytestmark = pytest.mark.slow

PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"1"))
GET = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
DELETE = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b"))
NESTED = pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT, GET], failure=[DELETE]))
EXISTS = pb.Compare(key=b"a", target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
CALLS = {
    "a put": ("Put", {"key": b"a", "value": b"12"}),
    "a put that reads": ("Put", {"key": b"a", "value": b"1", "prev_kv": True}),
    "a deletion": ("DeleteRange", {"key": b"c", "range_end": b"d"}),
    "a deletion that reads": ("DeleteRange", {"key": b"c", "prev_kv": True}),
    "a read": ("Range", {"key": b"a"}),
    "a transaction of one put": ("Txn", {"success": [PUT]}),
    "one of many puts": ("Txn", {"success": [PUT, pb.RequestOp(request_put=pb.PutRequest(key=b"b", value=b"12"))]}),
    "one of each": ("Txn", {"success": [PUT, GET, DELETE]}),
    "a swap": ("Txn", {"compare": [EXISTS], "success": [PUT], "failure": [GET]}),
    "a nested one": ("Txn", {"success": [NESTED, DELETE]}),
    "one that reads": ("Txn", {"success": [GET, GET, GET]}),
    "one that reads one key": ("Txn", {"success": [GET]}),
    "one that looks and reads": ("Txn", {"compare": [EXISTS], "success": [GET]}),
    "one that only looks": ("Txn", {"compare": [EXISTS]}),
    "one that only looks at two": ("Txn", {"compare": [EXISTS, EXISTS]}),
    "a swap that looks at two": ("Txn", {"compare": [EXISTS, EXISTS], "success": [PUT]}),
    "many puts behind two looks": ("Txn", {"compare": [EXISTS, EXISTS], "success": [PUT, GET]}),
}
NAMES = (
    "mvcc_put_total",
    "mvcc_delete_total",
    "mvcc_range_total",
    "mvcc_txn_total",
    "debugging_mvcc_total_put_size_in_bytes",
)


def numbers(server: Server) -> list[float]:
    page = httpx.get(f"{server.url}/metrics").text
    found = []
    for name in NAMES:
        line = re.search(rf"^etcd_{name} (\S+)", page, re.MULTILINE)
        assert line is not None, name
        found.append(float(line[1]))
    return found


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Server]]:
    with (
        start_etcd(tmp_path_factory.mktemp("etcd")) as theirs,
        start_member((*DUALMODE, "member"), "ours", tmp_path_factory.mktemp("ours")) as ours,
    ):
        for server in (theirs, ours):
            with Client(server.target) as client:
                client.Put(key=b"a", value=b"1")
        yield [theirs, ours]


@pytest.mark.interop
@pytest.mark.parametrize("name", CALLS)
def test_operation_counts_match_etcd(servers: list[Server], name: str) -> None:
    method, fields = CALLS[name]
    grown = []
    for server in servers:
        with Client(server.target) as client:
            before = numbers(server)
            getattr(client, method)(**fields)
            grown.append([after - one for after, one in zip(numbers(server), before, strict=True)])
    assert dict(zip(NAMES, grown[1], strict=True)) == dict(zip(NAMES, grown[0], strict=True))


@pytest.mark.interop
def test_keys_deleted_with_their_lease_are_counted(servers: list[Server]) -> None:
    grown = []
    for server in servers:
        with Client(server.target) as client:
            client.LeaseGrant(ID=7, TTL=60)
            for key in (b"x", b"y", b"z"):
                client.Put(key=key, lease=7)
            before = numbers(server)
            client.LeaseRevoke(ID=7)
            grown.append([after - one for after, one in zip(numbers(server), before, strict=True)])
    assert grown[0] == grown[1] == [0, 3, 0, 1, 0]
