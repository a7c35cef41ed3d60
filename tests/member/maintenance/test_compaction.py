"""Physical compactions respond after the deletion, and compaction hashes match etcd's."""

from __future__ import annotations

from pathlib import Path

import trio
import trio.lowlevel

from dualmode.api import etcdserverpb as pb
from dualmode.member.state import requests
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.conftest import ask, running_member
from tests.rpc.calling import call_unary


async def test_a_physical_compaction_during_a_pause_completes_before_responding(tmp_path: Path) -> None:
    async with running_member(tmp_path, compaction_pause_seconds=0.05) as member:
        store, compactor = member.store, member.compactor
        for _ in range(3):
            for number in range(20):
                await ask(member, requests.PUT, pb.PutRequest(key=b"k", value=b"%d" % number))
            target = store.revision - 10
            await ask(member, requests.COMPACTION, pb.CompactionRequest(revision=target))
            with trio.fail_after(20):
                while store.state.compaction_finished < target:
                    await trio.lowlevel.checkpoint()
            assert compactor.is_busy
            outcome, request = AwaitableReply(), pb.CompactionRequest(revision=store.revision)
            physical = compactor.physical(outcome, request.revision)
            member.replica.pending.propose(requests.COMPACTION, request.SerializeToString(), request, physical)
            with trio.fail_after(20):
                await outcome.result()
            assert store.state.record_count == 1


async def test_compaction_hashes_match_etcd(tmp_path: Path) -> None:
    """The expected values are the responses of etcd 3.5.30 after the same requests."""
    async with running_member(tmp_path) as member:
        member.compactor.before_deletion = member.maintenance.hasher.keep_compaction_hash
        for step in ("+a", "+b", "+c", "+a", "-b", "@6", "+c", "+d", "-a", "+d", "@9"):
            action, key = step[0], step[1:].encode()
            if action == "+":
                await ask(member, requests.PUT, pb.PutRequest(key=key, value=b"v"))
            elif action == "-":
                await ask(member, requests.DELETE_RANGE, pb.DeleteRangeRequest(key=key))
            else:
                request = pb.CompactionRequest(revision=int(key), physical=True)
                await call_unary(member.kv.compact, request.SerializeToString())
        hashes = [await member.maintenance.hash_by_revision(revision) for revision in (6, 9, 10)]
    assert hashes == [(755366161, -1, 10), (3823519991, 6, 10), (1373776107, 9, 10)]
