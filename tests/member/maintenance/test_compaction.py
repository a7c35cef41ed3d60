"""Physical compactions respond after the deletion, a backlog speeds it up, and compaction hashes match etcd's."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
import trio
import trio.lowlevel
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.member.maintenance.compaction import COMPACTION_STEP_SECONDS, CompactionPace, Compactor
from dualmode.member.mixed.etcd_members import EtcdMembers
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.member.harness import QUICK_DISK, running_member, submit
from tests.rpc.calling import call_unary


async def test_a_physical_compaction_requested_while_the_compactor_pauses_responds_after_the_deletion(
    tmp_path: Path,
) -> None:
    """The compactor is still in the pause after one compaction when the physical one arrives."""
    async with running_member(tmp_path, compaction_pause_seconds=0.05) as member:
        store, compactor = member.store, member.compactors.history
        for _ in range(3):
            for number in range(20):
                await submit(member, pb.PutRequest(key=b"k", value=b"%d" % number))
            target, ended = store.revision - 10, compactor.milliseconds.count
            await submit(member, pb.CompactionRequest(revision=target))
            with trio.fail_after(20):
                while store.state.compaction_finished < target:
                    await trio.lowlevel.checkpoint()
            assert compactor.milliseconds.count == ended, "the pause is over"
            outcome, request = AwaitableReply(), pb.CompactionRequest(revision=store.revision)
            physical = compactor.physical(outcome, request.revision)
            member.replica.pending.propose(request.SerializeToString(), request, physical)
            with trio.fail_after(20):
                await outcome.result()
            assert store.state.record_count == 1


async def test_compaction_hashes_match_etcd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The expected values are the responses of etcd 3.5.30 after the same requests.

    A step puts (+), deletes (-) or compacts (@). A result is (hash, compacted revision, current revision).
    """
    monkeypatch.setattr(EtcdMembers, "compare_compaction_hashes", True)
    async with running_member(tmp_path) as member:
        for step in ("+a", "+b", "+c", "+a", "-b", "@6", "+c", "+d", "-a", "+d", "@9"):
            action, key = step[0], step[1:].encode()
            if action == "+":
                await submit(member, pb.PutRequest(key=key, value=b"v"))
            elif action == "-":
                await submit(member, pb.DeleteRangeRequest(key=key))
            else:
                request = pb.CompactionRequest(revision=int(key), physical=True)
                await call_unary(member.services.kv.compact, request.SerializeToString())
        hashes = [await member.calls.hasher.by_revision(revision) for revision in (6, 9, 10)]
    assert hashes == [(755366161, -1, 10), (3823519991, 6, 10), (1373776107, 9, 10)]


@pytest.mark.slow
@pytest.mark.plain
@pytest.mark.parametrize(("steps", "busy_share"), [(100, 0.25), pytest.param(3000, 0.44, marks=pytest.mark.slow)])
async def test_a_long_compaction_pauses_less_than_a_short_one(
    tmp_path: Path,
    autojump_clock: trio.testing.MockClock,
    monkeypatch: pytest.MonkeyPatch,
    steps: int,
    busy_share: float,
) -> None:
    """`busy_share` is the fraction of the elapsed time spent in compaction steps; a backlog shortens the pauses."""
    with closing(Backend.open(tmp_path / "store")) as backend:
        store = Store(backend)
        store.begin_batch()
        for _ in range(steps):
            store.put(b"k", b"v")
        store.compact(store.revision)
        store.end_batch(1, 1)
        step = store.compaction_step

        def timed_step(budget_rows: int) -> bool:
            autojump_clock.jump(COMPACTION_STEP_SECONDS)
            return step(budget_rows)

        monkeypatch.setattr(store, "compaction_step", timed_step)
        compactor = Compactor(
            store,
            CompactionPace(1, COMPACTION_STEP_SECONDS),
            until_writable=trio.lowlevel.checkpoint,
            run_blocking=trio.to_thread.run_sync,
            store_guard=trio.Lock(),
        )
        deleted = AwaitableReply()
        compactor.physical(deleted, store.revision).reply(b"")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(compactor.run)
            await deleted.result()
            nursery.cancel_scope.cancel()
        assert store.state.record_count == 1
        assert steps * COMPACTION_STEP_SECONDS / trio.current_time() == pytest.approx(busy_share, abs=0.01)


async def test_only_a_batch_that_compacts_wakes_the_task(tmp_path: Path, autojump_clock) -> None:
    async with running_member(tmp_path, environment=QUICK_DISK) as member:
        steps, counts = member.compactors.history.step_milliseconds, []
        put = pb.PutRequest(key=b"k")
        for request in (put, put, pb.CompactionRequest(revision=3), put):
            await submit(member, request)
            await trio.sleep(1)
            counts.append(steps.count)
        assert counts[0] == counts[1] < counts[2] == counts[3]
