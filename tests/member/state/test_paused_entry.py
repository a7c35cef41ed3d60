"""The apply budget changes no result: a member whose entries pause equals one that applies each in a batch."""

import random
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalWatch
from dualmode.member.server import MemberServer
from dualmode.rpc.local_calls import LocalCall
from dualmode.storage import authors
from dualmode.storage.mvcc.budget import ApplyBudget
from tests.member.harness import QUICK_DISK, running_member

KEYS = [b"\0", b"a", b"a\0", *(b"k%02d" % number for number in range(14)), b"\xff"]
LEASES = (1, 2, -1)


def interval(rng: random.Random) -> dict[str, bytes]:
    return {"key": rng.choice(KEYS), "range_end": rng.choice([b"", b"\0", *rng.sample(KEYS, 3)])}


def put(rng: random.Random, key: bytes) -> pb.PutRequest:
    request = pb.PutRequest(key=key, prev_kv=rng.random() < 0.5)
    if rng.random() < 0.05:
        request.ignore_value = True
    else:
        request.value = rng.randbytes(rng.choice((0, 1, 1, 3000)))
    if rng.random() < 0.05:
        request.ignore_lease = True
    elif rng.random() < 0.5:
        request.lease = rng.choice(LEASES)
    return request


def deletion(rng: random.Random) -> pb.DeleteRangeRequest:
    return pb.DeleteRangeRequest(**interval(rng), prev_kv=rng.random() < 0.6)


def operation(rng: random.Random, revision: int, depth: int) -> pb.RequestOp:
    kind = rng.randrange(7 if depth else 6)
    if kind < 2:
        return pb.RequestOp(request_put=put(rng, rng.choice(KEYS)))
    if kind < 4:
        return pb.RequestOp(request_delete_range=deletion(rng))
    if kind == 6:
        return pb.RequestOp(request_txn=transaction(rng, revision, depth - 1))
    options = {"limit": 2, "keys_only": True, "count_only": True, "sort_order": 2, "sort_target": 3}
    options["revision"] = max(1, revision - rng.choice((-1, 0, 0, 1, 2, 3)))
    chosen = {name: value for name, value in options.items() if rng.random() < 0.25}
    return pb.RequestOp(request_range=pb.RangeRequest(**interval(rng), **chosen))


def transaction(rng: random.Random, revision: int, depth: int) -> pb.TxnRequest:
    compares = [
        pb.Compare(**interval(rng), target=pb.Compare.VERSION, result=rng.randrange(4), version=rng.randrange(3))
        for _ in range(rng.randrange(3))
    ]
    success, failure = ([operation(rng, revision, depth) for _ in range(rng.randrange(5))] for _ in range(2))
    return pb.TxnRequest(compare=compares, success=success, failure=failure)


def requests_of_a_round(rng: random.Random, revision: int) -> list[Any]:
    puts = [pb.PutRequest(key=key, value=b"v", lease=rng.choice((0, *LEASES))) for key in rng.sample(KEYS, 12)]
    lease = rng.choice(LEASES)
    return [
        pb.TxnRequest(success=[pb.RequestOp(request_put=one) for one in puts]),
        transaction(rng, revision + 1, 2),
        transaction(rng, revision + 1, 2),
        pb.RangeRequest(**interval(rng), limit=rng.choice((0, 2)), revision=revision + rng.choice((-revision, 1))),
        *rng.choice(([deletion(rng)], [pb.LeaseRevokeRequest(ID=lease), pb.LeaseGrantRequest(ID=lease, TTL=600)])),
    ]


async def outcome(member: MemberServer, request: Any) -> Any:
    name = type(request).__name__.removesuffix("Request")
    [method] = [one for one in (*member.services.kv.methods(), *member.services.lease.methods()) if one.name == name]
    call = LocalCall()
    try:
        method.handler(call, request.SerializeToString())
        with trio.fail_after(20):
            return getattr(pb, name + "Response").FromString(await call.result())
    except RpcError as error:
        return error.message


async def events_until(watch: LocalWatch, revision: int) -> list[Any]:
    events: list[Any] = []
    with trio.fail_after(20):
        while not events or events[-1].kv.mod_revision < revision:
            events += (await watch.next()).events
    return events


@pytest.mark.slow
@pytest.mark.parametrize("budget", [ApplyBudget(1, 1), ApplyBudget(3, 4000), ApplyBudget(8)], ids=str)
async def test_responses_rows_and_events_do_not_depend_on_the_budget(tmp_path: Path, budget: ApplyBudget) -> None:
    rng, everything = random.Random(str(budget)), pb.WatchCreateRequest(key=b"\0", range_end=b"\0", prev_kv=True)
    async with (
        running_member(tmp_path / "batches", environment=QUICK_DISK, fsync=False) as plain,
        running_member(tmp_path / "steps", environment=QUICK_DISK, fsync=False, apply_budget=budget) as pausing,
    ):
        with LocalWatch(plain.watch_hub, everything) as expected, LocalWatch(pausing.watch_hub, everything) as found:
            requests: list[Any] = [pb.LeaseGrantRequest(ID=lease, TTL=600) for lease in LEASES]
            for _ in range(120):
                for request in requests + requests_of_a_round(rng, plain.store.revision):
                    assert await outcome(pausing, request) == await outcome(plain, request), request
                requests = []
                revision = plain.store.revision
                assert await events_until(found, revision) == await events_until(expected, revision)
        rows = [dict(member.store.backend.scan(b"", b"\xff")) for member in (plain, pausing)]
        # These are two clusters, so their authors differ in their IDs, and in nothing else.
        named = [[one._replace(id=0) for one in authors.decode(each.pop(authors.ROW))] for each in rows]
        assert (rows[0], named[0]) == (rows[1], named[1])
        counts = [member.applier.counts for member in (plain, pausing)]
        assert len({(one.puts, one.deletes, one.ranges, one.txns, one.put_bytes) for one in counts}) == 1
