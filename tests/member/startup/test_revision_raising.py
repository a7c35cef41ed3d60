"""A forced cluster never uses the revisions of writes that it may have lost."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.errors import NoSpaceError
from dualmode.member.directory import origin_record
from dualmode.member.directory.open_member import Bootstrap, OpenMember, open_member
from dualmode.member.startup import revision_raising
from dualmode.member.startup.forcing import begin_epoch, inspect_data
from dualmode.member.startup.opening import open_data
from dualmode.member.state.cluster.conf_changes import add_member_entry
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.raft import Entry, HardState
from dualmode.raft.log_end import LogEnd
from dualmode.runtime.directories import unfinished_path
from dualmode.storage import authors
from dualmode.storage.backend import Backend
from tests.member.directory.creation_times import needs_creation_times, wait_for_later_creation_times
from tests.member.startup.reports import empty_report

pytestmark = pytest.mark.slow
FORCE = "--force-new-cluster"
RAISED = 10**9
PUTS = [pb.InternalRaftRequest(put={"key": key, "value": b"1"}) for key in (b"a", b"b")]


def settings_of(data_dir: Path, *flags: str):
    return load("member", [f"--data-dir={data_dir}", "--wal-segment-bytes=1", *flags], {}).settings(Mode.MEMBER)


def open_directly(data_dir: Path, size: int = 0, name: str = "m0", **options) -> OpenMember:
    members = {f"m{number}": (f"http://m{number}:2380",) for number in range(size)}
    (member_dir := data_dir / "member").mkdir(parents=True, exist_ok=True)
    return open_member(member_dir, member_dir / "wal", Bootstrap(name, members, ""), segment_bytes=0, **options)


def crash_with(data_dir: Path, size: int, requests: Sequence = PUTS, adds_voter: bool = False, engine="auto") -> None:
    """Leave a member whose store is empty, and whose log has committed all `requests` but the last."""
    with closing(open_directly(data_dir, size, new_engine=engine)) as opened:
        data = [b"", *(request.SerializeToString() for request in requests)]
        entries = [Entry(term=2, index=index, data=one) for index, one in enumerate(data, size + 1)]
        if adds_voter:
            entries.append(add_member_entry(entries[-1].index + 1, 2, Member(7, ("http://typo:2380",))))
        opened.wal.append(entries, HardState(2, 0, entries[-1].index - (not adds_voter)))
        opened.wal.sync()


async def start(data_dir: Path, *flags: str) -> closing[OpenMember]:
    settings = settings_of(data_dir, *flags)
    if FORCE in flags:
        begin_epoch(settings, empty_report(0), LogEnd())
    return closing((await open_data(settings, PeerClient(None), Bootstrap("", {}, ""))).member)


async def test_the_whole_log_is_applied_at_its_own_revisions_before_the_revision_is_raised(tmp_path):
    crash_with(tmp_path, 3)
    with await start(tmp_path, FORCE) as forced:
        revision = forced.store.revision
        assert forced.conf_state.voters == (forced.member_id,)
        assert forced.raft_storage.first_index() > forced.store.applied_index, "a new member gets a snapshot"
        assert forced.raft_storage.snapshot().metadata.conf_state == forced.log_snapshot.conf_state == forced.conf_state
        hard_state = forced.raft_storage.initial_state()[0]
        assert (hard_state.term > 10**12, hard_state.commit) == (True, forced.store.applied_index)
    with await start(tmp_path) as restarted:
        store = restarted.store
        assert store.compacted == store.revision == revision > RAISED
        assert [mvccpb.KeyValue.FromString(store.get(key)).mod_revision for key in (b"a", b"b")] == [2, 3]
        named = authors.read(store)
        assert [bool(authors.author_of(named, one)) for one in (2, 3, 4)] == [True, True, False], "4 may be lost"
        assert store.digest.is_complete
        assert (restarted.log_snapshot, restarted.conf_state) == (forced.log_snapshot, forced.conf_state)
        assert restarted.raft_storage.initial_state()[0].term > 10**12, "the lost members may have had later terms"
        assert restarted.raft_storage.first_index() > store.applied_index
        store.verify(lambda rows: None)


@pytest.mark.parametrize("requests", [[], PUTS], ids=["empty", "with keys"])
async def test_forcing_leaves_an_empty_member_waiting_for_its_restore(tmp_path, requests):
    crash_with(tmp_path, 3, requests)
    with await start(tmp_path, FORCE, "--await-restore") as forced:
        assert forced.store.revision > RAISED if requests else forced.store.revision == 1


async def test_a_deletion_that_exceeds_a_batch_is_applied_too(tmp_path):
    puts = [pb.InternalRaftRequest(put={"key": b"k%d" % number}) for number in range(3000)]
    crash_with(tmp_path, 3, [*puts, pb.InternalRaftRequest(delete_range={"key": b"k", "range_end": b"l"}), *PUTS])
    with await start(tmp_path, FORCE) as forced:
        assert len(forced.store.select(b"a", b"z")) == 2


async def test_one_of_two_voters_raises_the_revision_because_the_other_may_have_been_forced(tmp_path):
    crash_with(tmp_path, 2)
    with await start(tmp_path, FORCE) as forced:
        assert forced.store.compacted > RAISED


@pytest.mark.parametrize("name", ["m0", "m1"])
async def test_so_does_either_of_two_founders_that_has_committed_nothing_because_its_disk_may_be_new(tmp_path, name):
    open_directly(tmp_path, 2, name).close()
    with await start(tmp_path, FORCE) as forced:
        assert forced.store.compacted > RAISED


@pytest.mark.parametrize("adds_voter", [False, True])
async def test_the_only_voter_keeps_its_history(tmp_path, adds_voter):
    crash_with(tmp_path, 1, adds_voter=adds_voter)
    with await start(tmp_path, FORCE) as forced:
        assert (forced.store.revision, forced.store.compacted) == (1, -1)


@needs_creation_times
async def test_a_copy_of_a_sole_voter_may_lack_writes(tmp_path):
    crash_with(tmp_path / "original", 1)
    origin_record.confirm(tmp_path / "original" / "member")
    wait_for_later_creation_times()
    with await start(shutil.copytree(tmp_path / "original", tmp_path / "copy"), FORCE) as forced:
        assert forced.store.revision > RAISED


async def test_a_sole_voter_whose_log_has_lost_its_end_lacks_writes_even_after_that_was_accepted(tmp_path):
    crash_with(tmp_path, 1, [*PUTS, pb.InternalRaftRequest(put={"key": b"acknowledged"})])
    (segment,) = (tmp_path / "member" / "wal").glob("*.wal")
    segment.write_bytes(segment.read_bytes().partition(b"acknowledged")[0])
    begin_epoch(settings_of(tmp_path, FORCE), empty_report(0), LogEnd())
    open_directly(tmp_path, accepts_lost_end=True).close()  # The start is interrupted here.
    with await start(tmp_path, FORCE) as forced:
        assert forced.store.revision > RAISED


@pytest.mark.parametrize("has_removed_others", [False, True])
async def test_a_start_without_the_flag_completes_an_interrupted_forcing_only_if_that_has_taken_effect(
    tmp_path, has_removed_others
):
    crash_with(tmp_path, 3)
    begin_epoch(settings_of(tmp_path, FORCE), empty_report(0), LogEnd())
    if has_removed_others:
        open_directly(tmp_path, forced_peer_urls=("http://m0:2380",)).close()
    with await start(tmp_path) as opened:
        assert (opened.store.revision > RAISED) is has_removed_others
    assert not revision_raising.is_due(tmp_path / "member")


async def test_a_withdrawn_forcing_raises_nothing_although_the_whole_log_is_committed(tmp_path):
    crash_with(tmp_path, 3, adds_voter=True)
    begin_epoch(settings_of(tmp_path, FORCE), empty_report(0), LogEnd())
    with await start(tmp_path) as opened:
        assert opened.store.revision < RAISED


@pytest.mark.parametrize("engine", ["auto", "sqlite"])
@pytest.mark.parametrize("failing", ["the flush", "the reservation"])
async def test_forcing_without_disk_space_changes_nothing_and_succeeds_once_there_is_some(
    tmp_path, monkeypatch, engine, failing
):
    crash_with(tmp_path, 3, engine=engine)

    def fail_to_flush(*_):
        raise NoSpaceError("cannot flush the store")

    def fill_disk(path, content):
        unfinished_path(path).write_bytes(content[:10])
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patched:
        if failing == "the flush":
            patched.setattr(Backend, "flush", fail_to_flush)
        else:
            patched.setattr(revision_raising, "write_durably", fill_disk)
        with pytest.raises(NoSpaceError, match=r"nothing has changed.*Free or add disk space"):
            await start(tmp_path, FORCE)
    assert not list((tmp_path / "member").glob("revision-due*"))
    with await start(tmp_path) as unforced:
        assert len(unforced.conf_state.voters) == 3
        assert unforced.store.revision == 2, "the uncommitted write is not applied"
    with await start(tmp_path, FORCE) as forced:
        assert forced.store.revision > RAISED
        assert forced.store.get(b"b")


def test_the_space_for_raising_the_revision_is_reserved_before_the_forcing(tmp_path):
    crash_with(tmp_path, 3, [pb.InternalRaftRequest(put={"key": b"uncommitted", "value": bytes(2**20)})])
    begin_epoch(settings_of(tmp_path, FORCE), empty_report(0), LogEnd())
    assert (tmp_path / "member" / revision_raising.NAME).stat().st_size > 7 * 2**20


def test_the_members_to_ask_include_those_that_only_the_log_lists(tmp_path):
    crash_with(tmp_path, 3)
    assert len(inspect_data(settings_of(tmp_path, FORCE), empty_report(0)).voter_ids) == 3


@pytest.mark.parametrize("engine", ["auto", "sqlite"])
@pytest.mark.parametrize("moment", ["the log records its snapshot", "the raise is no longer due"])
async def test_a_kill_during_the_raise_loses_neither_a_write_nor_the_raise(tmp_path, monkeypatch, engine, moment):
    crash_with(data_dir := tmp_path / "data", 3, engine=engine)
    complete = revision_raising.complete

    def copy():
        shutil.copytree(data_dir, tmp_path / "killed")

    def complete_and_copy(settings, opened):
        if moment == "the log records its snapshot":
            save_snapshot = type(opened.wal).save_snapshot
            patched.setattr(type(opened.wal), "save_snapshot", lambda *arguments: (save_snapshot(*arguments), copy()))
        complete(settings, opened)
        if moment == "the raise is no longer due":
            copy()

    with monkeypatch.context() as patched:
        patched.setattr(revision_raising, "complete", complete_and_copy)
        with await start(data_dir, FORCE):
            pass
    with closing(open_directly(tmp_path / "killed")) as killed:
        assert killed.store.keys(b"a", b"z") == [b"a", b"b"]
        assert killed.store.revision > RAISED or revision_raising.is_due(tmp_path / "killed" / "member")


async def test_the_reserved_space_is_free_for_the_flushes_of_the_raise(tmp_path, monkeypatch):
    crash_with(tmp_path, 3)
    reservation, flush = tmp_path / "member" / revision_raising.NAME, Backend.flush

    def flush_on_a_disk_that_the_reservation_fills(backend):
        if reservation.exists() and reservation.stat().st_size:
            raise NoSpaceError("cannot flush the store")
        flush(backend)

    monkeypatch.setattr(Backend, "flush", flush_on_a_disk_that_the_reservation_fills)
    with await start(tmp_path, FORCE) as forced:
        assert forced.store.revision > RAISED
