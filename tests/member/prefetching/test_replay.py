"""A member that starts on a cold store replays its log through the prefetches, and only then stands for election."""

import shutil
from contextlib import closing
from dataclasses import replace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import CoreSettings
from dualmode.edge.flusher import Flusher
from dualmode.member.directory.open_member import open_member
from dualmode.member.prefetching.entries import AHEAD_TARGETS
from dualmode.member.server import MemberServer
from tests.member.harness import BOOTSTRAP, QUICK_DISK, running_member, submit
from tests.rpc.calling import call_unary

#: Together they have more keys than are prefetched at a time.
TRANSACTIONS = 2 * AHEAD_TARGETS // 100 + 2


async def test_the_only_voter_leads_as_soon_as_it_has_replayed_its_log_and_no_sooner(tmp_path, mock_clock):
    async with running_member(tmp_path / "first", environment=QUICK_DISK, segment_bytes=1 << 20) as member:
        if member.store.backend.thread_reads is None:
            pytest.skip("only RocksDB prefetches")
        for number in range(TRANSACTIONS):
            puts = [{"request_put": {"key": b"%d/%d" % (number, key)}} for key in range(100)]
            await call_unary(member.services.kv.txn, pb.TxnRequest(success=puts).SerializeToString())
        await submit(member, pb.LeaseGrantRequest(ID=1, TTL=100))  # Its write records that the others are committed.
        killed, revision = shutil.copytree(tmp_path / "first", tmp_path / "killed"), member.store.revision

    held = []
    environment = replace(QUICK_DISK, start_prefetch=lambda work, on_done: held.append(on_done))
    with closing(open_member(killed / "member", killed / "member/wal", BOOTSTRAP, None, 1 << 20)) as opened:
        opened.store.backend.cold_reads.is_cold = True
        member = MemberServer(CoreSettings(killed, free_space_bytes=0), opened, Flusher(), environment)
        async with trio.open_nursery() as nursery:
            await nursery.start(member.run)
            await wait_all_tasks_blocked()
            assert member.store.revision == 1
            while held:
                assert not member.replica.is_leader
                held.pop(0)()
                await wait_all_tasks_blocked()
            # The clock stands still, so no election timeout can have helped.
            assert (member.store.revision, member.replica.is_leader) == (revision, True)
            nursery.cancel_scope.cancel()
