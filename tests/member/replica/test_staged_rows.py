"""Nothing sees the records that a paused transaction has written above the store's revision."""

import io
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.concurrency.local_client import LocalWatch
from dualmode.member.offline.exporting import export_member
from dualmode.member.server import MemberServer
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.rpc.local_calls import AwaitableReply, LocalCall
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.budget import ApplyBudget
from tests.harness.waiting import until
from tests.member.harness import running_member, submit

KEYS = [b"k%02d" % number for number in range(20)]
#: The revision after two Puts of each key, and the one that is compacted.
REVISION, COMPACTED = 1 + 2 * len(KEYS), 30
TXN = pb.TxnRequest(
    success=[
        pb.RequestOp(request_put=pb.PutRequest(key=b"k00", value=bytes(20_000))),
        pb.RequestOp(request_put=pb.PutRequest(key=b"k000", value=bytes(3000))),
        pb.RequestOp(request_put=pb.PutRequest(key=b"k01", value=b"small")),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"k02", range_end=b"l")),
    ]
)


async def call(handler: Any, request: Any) -> bytes:
    made = LocalCall()
    handler(made, request.SerializeToString())
    with trio.fail_after(20):
        return await made.result()


def records_of(snapshot: bytes) -> list[tuple[bytes, bytes]]:
    return list(BboltFile(snapshot).items(b"key"))


def snapshot_of(member: MemberServer) -> bytes:
    file = io.BytesIO()
    dump(member.store.backend.view(rows.RECORDS), b"{}", Writer(file))
    return file.getvalue()


async def everything_readable(member: MemberServer) -> list[Any]:
    """Return ranges at several revisions, a watch's events from history, a snapshot's records and the hashes."""
    found: list[Any] = []
    for revision in (0, COMPACTED, COMPACTED + 5):
        for options in ({}, {"limit": 2}, {"count_only": True}, {"sort_target": pb.RangeRequest.VALUE}):
            request = pb.RangeRequest(key=b"k", range_end=b"l", revision=revision, serializable=True, **options)
            response = pb.RangeResponse.FromString(await call(member.services.kv.range, request))
            found.append((list(response.kvs), response.count))
    wanted = pb.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=COMPACTED + 1, prev_kv=True)
    with LocalWatch(member.watch_hub, wanted) as watch, trio.fail_after(20):
        found.append(list((await watch.next()).events))
    member.store.verify(lambda rows: None)
    return [*found, records_of(snapshot_of(member)), member.store.hash_by_revision(0), member.store.total_size]


async def fill(member: MemberServer) -> None:
    for value in (b"old", bytes(3000)):
        for key in KEYS:
            await submit(member, pb.PutRequest(key=key, value=value))


def propose_txn(member: MemberServer) -> AwaitableReply:
    reply = AwaitableReply()
    member.replica.pending.propose(TXN.SerializeToString(), parse_transaction(TXN), reply)
    return reply


def compact(member: MemberServer) -> None:
    member.replica.applying.in_batch(lambda store: store.compact(COMPACTED))
    while not member.store.compaction_step(7):
        pass


@pytest.mark.slow
@pytest.mark.plain  # It replaces a method of a compiled class.
async def test_reads_maintenance_and_a_shutdown_in_the_middle_of_an_entry(tmp_path: Path) -> None:
    """A control member shows what must be readable before and after the transaction."""
    async with running_member(tmp_path / "control") as control:
        await fill(control)
        compact(control)
        before = await everything_readable(control)
        await propose_txn(control).result()
        after = await everything_readable(control)
        records_after = records_of(snapshot_of(control))
    async with running_member(tmp_path / "paused", apply_budget=ApplyBudget(keys=4)) as member:
        await fill(member)
        applying = member.replica.applying
        step, applying.step = applying.step, lambda: False
        propose_txn(member)
        await until(lambda: applying.paused)
        assert not any(step() for _ in range(3))
        assert member.store.backend.count(rows.revision_row(REVISION + 1, 0), rows.REVISION_END) > 3
        compact(member)
        await call(member.services.maintenance.defragment, pb.DefragmentRequest())
        assert await everything_readable(member) == before
    directory = tmp_path / "paused" / "member"
    export_member(directory, directory / "wal", tmp_path / "exported.db", lambda *_: None)
    assert records_of((tmp_path / "exported.db").read_bytes()[:-32]) == records_after
    async with running_member(tmp_path / "paused", apply_budget=ApplyBudget(keys=4)) as member:
        await until(lambda: member.store.revision == REVISION + 1)
        assert await everything_readable(member) == after
