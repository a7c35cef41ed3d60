"""Loading snapshots from the leader, including invalid, outdated and concurrent ones."""

from __future__ import annotations

import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.replica.environment import Environment, run_in_thread
from dualmode.member.snapshots import receiver
from dualmode.member.snapshots.receiver import make_incoming
from dualmode.member.state.cluster.membership import Membership
from dualmode.raft import ConfState, Message, Ready, Snapshot, SnapshotMetadata
from dualmode.storage.backend import Backend
from dualmode.storage.layout import BLOB_BYTES
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store
from tests.harness.waiting import until
from tests.member.harness import running_member, submit
from tests.member.snapshots.sending import PEER, make_snapshot, running_sender, with_index


async def test_the_file_of_a_sent_snapshot_is_deleted_outside_the_event_loop(tmp_path: Path) -> None:
    may_run = trio.Event()

    async def run_blocking(function):
        await may_run.wait()
        function()

    async with running_member(tmp_path) as member, running_sender(member, run_blocking=run_blocking) as sending:
        _, source = await sending.request()
        [file] = source.read.args
        source.close()
        assert not file.closed
        may_run.set()
        await until(lambda: file.closed)


def extra_files(member_dir: Path) -> set[str]:
    """Return the names in a member directory other than its log and its store."""
    return {path.name for path in member_dir.iterdir()} - {"wal", "store"}


@pytest.mark.parametrize("size", [0, 1, 4096, -1, -5000])
async def test_a_truncated_database_is_rejected(tmp_path: Path, size: int) -> None:
    async with running_member(tmp_path) as member:
        for number in range(50):
            await submit(member, pb.PutRequest(key=b"k%d" % number, value=bytes(500)))
        file = tmp_path / "db"
        message = await make_snapshot(member, file)
        file.write_bytes(file.read_bytes()[:size])
        with pytest.raises(StorageError):
            await member.snapshots.receiver.receive(with_index(message, 1000), file)
        assert not file.exists()
        assert extra_files(tmp_path / "member") == set()


@pytest.mark.parametrize("data", [b"{}", b"rubbish", b'{"Root":3}'])
async def test_a_snapshot_with_invalid_membership_is_rejected(tmp_path: Path, data: bytes) -> None:
    async with running_member(tmp_path) as member:
        file = tmp_path / "db"
        message = with_index(await make_snapshot(member, file), 1000)
        assert message.snapshot is not None
        message.snapshot = Snapshot(data, message.snapshot.metadata)
        with pytest.raises(StorageError, match="v2 store"):
            await member.snapshots.receiver.receive(message, file)
        assert not file.exists()
        assert extra_files(tmp_path / "member") == set()


@pytest.mark.plain
async def test_a_conversion_that_fills_the_disk_names_the_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that runs etcd does not ask for the space first."""

    def fill(*arguments: object) -> None:
        raise NoSpaceError("No space left on device")

    monkeypatch.setattr(receiver, "_fill", fill)
    async with running_member(tmp_path) as member:
        file = tmp_path / "db"
        message = with_index(await make_snapshot(member, file), 1000)
        with pytest.raises(NoSpaceError, match=f"has {file.stat().st_size} bytes.*No space left"):
            await member.snapshots.receiver.receive(message, file)


async def test_an_outdated_snapshot_is_skipped(tmp_path: Path) -> None:
    """The member receives a snapshot of its own current state, so the index is one that it has already applied."""
    async with running_member(tmp_path) as member:
        file = tmp_path / "db"
        message = await make_snapshot(member, file)
        await member.snapshots.receiver.receive(message, file)
        assert not file.exists()
        assert extra_files(tmp_path / "member") == set()


@pytest.mark.slow
@pytest.mark.plain
async def test_concurrent_snapshots_are_loaded_sequentially(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    concurrent_loads: list[int] = [0]

    async def counted(function: Any, *arguments: Any) -> Any:
        concurrent_loads.append(concurrent_loads[-1] + (function is make_incoming))
        try:
            return await run_in_thread(function, *arguments)
        finally:
            concurrent_loads.append(concurrent_loads[-1] - (function is make_incoming))

    async with running_member(tmp_path, environment=Environment(run_blocking=counted)) as member:
        for number in range(200):
            await submit(member, pb.PutRequest(key=b"k%d" % number, value=bytes(500)))
        files = [tmp_path / "first", tmp_path / "second"]
        messages = [with_index(await make_snapshot(member, file), 1000 + number) for number, file in enumerate(files)]
        arrived: list[Message] = []
        monkeypatch.setattr(member.replica.peer_messages, "receive", arrived.append)
        monkeypatch.setattr(type(member.replica.peer_messages), "has_snapshot", True)
        async with trio.open_nursery() as nursery:
            for message, file in zip(messages, files, strict=True):
                nursery.start_soon(member.snapshots.receiver.receive, message, file)
        assert len(arrived) == 2
        assert max(concurrent_loads) == 1, "both snapshots are loaded in the same directory"
        assert extra_files(tmp_path / "member") == {
            store_directories.incoming(tmp_path, 1000 + number).name for number in range(2)
        }


async def test_the_directory_sync_is_repeated_when_a_snapshot_is_resent_after_it_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log will refer to the incoming store, so its name must survive a power failure."""
    synced: list[Path] = []

    def fail_once(directory: Path) -> None:
        synced.append(directory)
        if len(synced) == 1:
            raise OSError("no space")

    async with running_member(tmp_path) as member:
        snapshot = with_index(await make_snapshot(member, tmp_path / "db"), 1000).snapshot
    assert snapshot is not None
    monkeypatch.setattr(receiver, "sync_directory", fail_once)
    with pytest.raises(StorageError, match="no space"):
        make_incoming(tmp_path / "member", snapshot, tmp_path / "db")
    make_incoming(tmp_path / "member", snapshot, tmp_path / "db")
    assert synced == [tmp_path / "member"] * 2


@pytest.mark.parametrize(
    ("before_mb", "after_mb", "fits"), [(900, 51, True), (900, 49, False), (40, 21, True), (40, 19, False)]
)
async def test_a_conversion_leaves_half_of_what_remains_of_the_reserve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before_mb: int, after_mb: int, fits: bool
) -> None:
    """The reserve is 100 MB, and the space is gone in the middle of the records."""
    async with running_member(tmp_path) as member:
        for number in range(5):
            await submit(member, pb.PutRequest(key=b"%d" % number, value=bytes(1_100_000)))
        snapshot = with_index(await make_snapshot(member, tmp_path / "db"), 1000).snapshot
    assert snapshot is not None
    free_mb = [after_mb] * 3 + [before_mb] * 2
    disk = lambda _: os.statvfs_result((1, 10**6, 1000, 0, free_mb.pop() if free_mb else before_mb, 0, 0, 0, 0, 255))  # noqa: E731
    monkeypatch.setattr(receiver, "platform", SimpleNamespace(disk_status=disk))
    with nullcontext() if fits else pytest.raises(NoSpaceError, match="would leave less than"):
        make_incoming(tmp_path / "member", snapshot, tmp_path / "db")
    assert len(extra_files(tmp_path / "member")) == fits


@pytest.mark.plain
async def test_a_new_snapshot_deletes_an_outdated_one_that_was_received_but_never_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_member(tmp_path) as member:
        monkeypatch.setattr(member.replica.peer_messages, "receive", lambda message: None)  # keep it from Raft
        message = await make_snapshot(member, tmp_path / "db")
        index = member.store.applied_index + 10  # beyond the entries that a starting member proposes by itself
        await member.snapshots.receiver.receive(with_index(message, index), tmp_path / "db")
        assert extra_files(tmp_path / "member") == {store_directories.incoming(tmp_path, index).name}
        while member.store.applied_index <= index:
            await submit(member, pb.PutRequest(key=b"k"))
        message = await make_snapshot(member, tmp_path / "db")
        await member.snapshots.receiver.receive(with_index(message, 1000), tmp_path / "db")
        assert extra_files(tmp_path / "member") == {store_directories.incoming(tmp_path, 1000).name}


async def test_a_replaced_store_keeps_its_files_until_its_last_view_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Large ranges, hashes and outgoing snapshots read from views, which open a blob file only when they reach it."""
    monkeypatch.setattr(receiver, "REPLACED_STORE_CHECK_SECONDS", 0.01)
    is_closed = trio.Event()

    async def run_blocking(function: Any, *arguments: Any) -> Any:
        result = await run_in_thread(function, *arguments)
        if function is receiver._close_and_delete:
            is_closed.set()
        return result

    async with running_member(tmp_path, environment=Environment(run_blocking=run_blocking)) as member:
        message = with_index(await make_snapshot(member, tmp_path / "db"), 1000)
        message.to, message.sender, message.term = member.opened.member_id, PEER, 100
        replaced, value = member.store.backend, bytes(BLOB_BYTES)
        for key in (b"in the first blob file", b"in the second", b"in the third"):
            await submit(member, pb.PutRequest(key=key, value=value))
            replaced.flush()
        closed, dropped = replaced.view(rows.RECORDS), replaced.view(has_twin=True)
        await member.snapshots.receiver.receive(message, tmp_path / "db")
        with trio.fail_after(20):
            await is_closed.wait()
        assert [value in record for _, record in closed.scan(*rows.RECORDS)] == [True] * 3
        closed.close()
        assert replaced.is_in_use
        del dropped
        await until(lambda: not replaced.directory.exists())


async def test_a_snapshot_without_its_database_is_never_installed(tmp_path: Path) -> None:
    """Raft asks to install a snapshot at index 1000, for which no database file was ever received."""
    async with running_member(tmp_path) as member:
        snapshot = Snapshot(b"", SnapshotMetadata(ConfState((1,)), 1000, 5))
        ready: Any = None
        with pytest.raises(StorageError, match="is missing"):
            await member.replica.install(ready, snapshot)


async def test_a_snapshot_is_installed_during_defragmentation(tmp_path: Path) -> None:
    """Defragmentation takes minutes, and a member that waited for it would not respond to heartbeats."""
    async with running_member(tmp_path) as member:
        await submit(member, pb.PutRequest(key=b"a", value=b"a"))
        file, former = tmp_path / "db", member.store.backend
        message = with_index(await make_snapshot(member, file), 1000)
        assert message.snapshot is not None
        await member.resources.environment.run_blocking(make_incoming, tmp_path / "member", message.snapshot, file)
        async with member.resources.store_guard:
            with trio.fail_after(20):
                await member.snapshots.receiver.install(Ready(), message.snapshot)
            assert member.store.applied_index == 1000
            assert former.get(b"none") is None, "a running defragmentation can still read the former store"
        with trio.fail_after(20):
            while former.directory.exists():  # noqa: ASYNC110  # there is no event to wait for
                await trio.sleep(0.005)
        assert member.store.get(b"a") is not None


@pytest.mark.parametrize("is_from_3_6", [False, True])
async def test_a_learner_that_etcd_stored_as_a_voter_remains_a_learner(tmp_path: Path, is_from_3_6: bool) -> None:
    """Raft's configuration is authoritative, but a restart reads the members from the store."""
    async with running_member(tmp_path) as member:
        file, own_id = tmp_path / "db", member.state.headers.member_id
        message = await make_snapshot(member, file)
        assert message.snapshot is not None
        data = b"" if is_from_3_6 else message.snapshot.data
        snapshot = Snapshot(data, SnapshotMetadata(ConfState(voters=(7,), learners=(own_id,)), 1000, 2))
        make_incoming(tmp_path / "member", snapshot, file)
    backend = Backend.open(store_directories.incoming(tmp_path / "member", 1000))
    [written] = Membership(Store(backend)).members()
    backend.close()
    assert (written.id, written.is_learner, written.is_promotable) == (own_id, True, False)


@pytest.mark.parametrize("is_former_leader", [True, False], ids=["earlier term", "not a member in it"])
async def test_a_store_that_raft_ignores_is_deleted(tmp_path, monkeypatch, is_former_leader) -> None:
    monkeypatch.setattr(receiver, "REPLACED_STORE_CHECK_SECONDS", 0.01)
    async with running_member(tmp_path) as member:
        message = with_index(await make_snapshot(member, tmp_path / "db"), 1000)
        message.term = member.replica.node.term + (-1 if is_former_leader else 1)
        message.snapshot = Snapshot(message.snapshot.data, SnapshotMetadata(ConfState((PEER,)), 1000, message.term))
        await member.snapshots.receiver.receive(message, tmp_path / "db")
        assert extra_files(tmp_path / "member") == {store_directories.incoming(tmp_path, 1000).name}
        await until(lambda: not extra_files(tmp_path / "member"))
        assert member.store.applied_index < 1000


@pytest.mark.plain
async def test_a_store_is_kept_for_as_long_as_raft_has_not_seen_its_snapshot(tmp_path, monkeypatch) -> None:
    """Raft may still accept it. Only the regular check notices that it has not."""
    monkeypatch.setattr(receiver, "REPLACED_STORE_CHECK_SECONDS", 0.001)
    async with running_member(tmp_path) as member:
        message, checks = with_index(await make_snapshot(member, tmp_path / "db"), 1000), [True] * 5

        def has_snapshot(_: object) -> bool:
            assert extra_files(tmp_path / "member") == {store_directories.incoming(tmp_path, 1000).name}
            return bool(checks) and checks.pop()

        monkeypatch.setattr(member.replica.peer_messages, "receive", lambda message: None)
        monkeypatch.setattr(type(member.replica.peer_messages), "has_snapshot", property(has_snapshot))
        await member.snapshots.receiver.receive(message, tmp_path / "db")
        await until(lambda: not extra_files(tmp_path / "member"), 20)
        assert not checks
        await trio.sleep(0.01)  # A further check would fail the assertion above.
