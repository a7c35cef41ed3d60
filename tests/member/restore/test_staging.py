"""One member's checks before a restore, and what it reports during the upload."""

import errno
import json
import os
import shutil
import time
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
import trio

from dualmode import datadir
from dualmode.api import etcdserverpb
from dualmode.config.option import Mode
from dualmode.errors import NO_LEADER, NoSpaceError
from dualmode.member.directory import store_directories
from dualmode.member.restore import staging
from dualmode.member.state import restores
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.harness.waiting import until
from tests.member.auth.client import FAST_BCRYPT, Client, set_up_users
from tests.member.harness import QUICK_DISK, FakeFreeSpace, running_member, submit
from tests.member.restore.stores import Request, begin, database_with_a, stage


@pytest.mark.parametrize(
    ("sizes", "is_full", "error"),
    [
        ({"record_bytes": 999_999, "size": 20, "store_bytes": 30}, False, ""),
        ({"record_bytes": 1_000_000}, False, "raise --quota-backend-bytes"),
        ({"size": 20, "store_bytes": 31}, False, "need 51 bytes, and its disk can spare 50; enlarge it, or free"),
        ({}, True, "its disk is nearly full; enlarge it, or free"),
    ],
)
async def test_the_check_refuses_a_state_that_does_not_fit(tmp_path, monkeypatch, sizes, is_full, error):
    disk = FakeFreeSpace()
    async with running_member(tmp_path, environment=replace(QUICK_DISK, statvfs=disk), quota_bytes=10**6) as member:
        monkeypatch.setattr(member.replica.free_space, "spare_bytes", lambda: 40)
        store_directories.uploaded(tmp_path / "member", 1).write_bytes(bytes(10))  # This space will be freed.
        disk.is_full = is_full
        member.replica.check_space()
        progress = await member.restoring.staging.step(Request(**sizes))
        assert error in progress.error if error else not progress.error


async def test_a_chunk_that_overtakes_another_waits_for_it(tmp_path, monkeypatch):
    monkeypatch.setattr(staging, "_CATCH_UP_SECONDS", 60)
    data = database_with_a()
    async with running_member(tmp_path) as member:
        restore = await begin(member, data)

        async def send(start, end):
            chunk = Request(action=Request.UPLOAD, offset=start, data=data[start:end], **restore)
            return (await member.restoring.staging.step(chunk)).received_bytes

        assert await send(0, 1) == 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, 2, 3)
            await trio.testing.wait_all_tasks_blocked()
            await send(1, 2)
        assert await send(0, 0) == 3


async def test_a_chunk_of_another_file_is_not_stored(tmp_path):
    async with running_member(tmp_path) as member:
        restore = await begin(member, b"data") | {"sha256": bytes(32)}
        progress = await member.restoring.staging.step(Request(action=Request.UPLOAD, data=b"data", **restore))
        assert (bool(progress.error), progress.is_transient, progress.received_bytes) == (True, True, 0)


async def test_an_upload_ends_and_frees_its_space_when_the_disk_fills(tmp_path):
    disk = FakeFreeSpace()
    async with running_member(tmp_path, environment=replace(QUICK_DISK, statvfs=disk)) as member:
        restore, step = await begin(member, b"data"), member.restoring.staging.step
        await step(Request(action=Request.UPLOAD, data=b"da", **restore))
        disk.is_full = True
        member.replica.check_space()
        progress = await step(Request(action=Request.UPLOAD, offset=2, data=b"ta", **restore))
        assert (progress.error, progress.is_transient) == ("its disk has become nearly full", False)
        assert not store_directories.restore_ids(tmp_path / "member")


async def test_a_staged_store_bars_earlier_releases_until_it_is_cancelled(tmp_path):
    def stored_format():
        return json.loads((tmp_path / "member" / datadir.MARKER).read_text())["format"]

    async with running_member(tmp_path) as member:
        datadir.claim(tmp_path, Mode.MEMBER)
        usual = stored_format()
        switch = await stage(member)
        assert stored_format() > usual
        await submit(member, Request(action=Request.CANCEL, id=switch.id))
        await until(lambda: stored_format() == usual)


async def test_a_member_whose_staged_store_was_deleted_does_not_switch(tmp_path):
    async with running_member(tmp_path) as member:
        switch = await stage(member)
        store_directories.drop_staged(tmp_path / "member", switch.id)
        with trio.fail_after(20):  # The loading thread may have yet to record its success.
            while not (progress := await member.restoring.staging.step(switch)).error:
                assert not progress.is_staged
        assert (progress.is_staged, progress.is_transient) == (False, True)
        assert "restart it" in progress.error


@pytest.mark.slow
async def test_only_the_time_since_the_last_call_cancels_a_restore_even_with_authentication(tmp_path, monkeypatch):
    now = 0.0
    monkeypatch.setattr(staging, "trio", SimpleNamespace(**vars(trio) | {"current_time": lambda: now}))
    async with running_member(tmp_path, auth=FAST_BCRYPT) as member:
        now += 2 * staging.ABANDONED_SECONDS
        switch = await stage(member)
        await set_up_users(Client(member))
        assert restores.begun(member.store).id == switch.id
        now += 2 * staging.ABANDONED_SECONDS
        await until(lambda: not store_directories.restore_ids(tmp_path / "member"))


async def test_a_discard_right_after_the_switch_reports_the_state_that_it_deletes(tmp_path):
    async with running_member(tmp_path) as member:
        await submit(member, etcdserverpb.PutRequest(key=b"replaced"))
        await submit(member, await stage(member))
        discard = Request(action=Request.DISCARD_REPLACED)
        assert [(await member.restoring.staging.step(discard)).replaced_revision for _ in range(2)] == [2, 0]


async def test_a_check_that_follows_a_switch_immediately_knows_the_replaced_state(tmp_path, monkeypatch):
    def slowly(member_dir, find=store_directories.replaced):
        time.sleep(0.3)  # A slow disk, which is still busy when the next command arrives.
        return find(member_dir)

    async with running_member(tmp_path) as member:
        await submit(member, etcdserverpb.PutRequest(key=b"never backed up"))
        switch, revision = await stage(member), member.store.revision
        monkeypatch.setattr(store_directories, "replaced", slowly)
        await submit(member, switch)
        assert (await member.restoring.staging.step(Request())).replaced_revision == revision


async def test_a_member_that_cannot_discard_its_replaced_state_says_why(tmp_path):
    async with running_member(tmp_path) as member:
        await submit(member, await stage(member))
        failure = OSError(errno.EROFS, os.strerror(errno.EROFS))
        with patch.object(store_directories, "release_replaced", side_effect=failure):
            progress = await member.restoring.staging.step(Request(action=Request.DISCARD_REPLACED))
        assert progress.error == f"cannot write to {tmp_path / 'member'}: {failure.strerror}"


async def test_a_member_is_not_staged_until_its_marker_bars_earlier_releases(tmp_path):
    async with running_member(tmp_path) as member:
        restore, step = await begin(member, data := database_with_a()), member.restoring.staging.step
        upload = Request(action=Request.UPLOAD, data=data, **restore)
        with patch.object(datadir, "update_marker", side_effect=NoSpaceError("cannot write the marker")) as update:
            await step(upload)
            await until(lambda: update.called)  # The loading has ended, and the member survives this failure.
            progress = await step(upload)
        assert (progress.is_staged, progress.error) == (False, "cannot write the marker")
        assert (await step(upload)).is_staged


async def test_the_marker_is_reset_after_a_cancellation_once_the_disk_allows_it(tmp_path):
    marker = tmp_path / "member" / datadir.MARKER
    async with running_member(tmp_path) as member:
        datadir.claim(tmp_path, Mode.MEMBER)
        usual, switch = json.loads(marker.read_text())["format"], await stage(member)
        with patch.object(datadir, "update_marker", side_effect=NoSpaceError("cannot write the marker")) as update:
            await submit(member, Request(action=Request.CANCEL, id=switch.id))
            await until(lambda: update.call_count > 1)
        await until(lambda: json.loads(marker.read_text())["format"] == usual)


async def test_a_failed_cancellation_of_an_abandoned_restore_is_repeated(tmp_path, monkeypatch):
    async with running_member(tmp_path) as member:
        await stage(member)
        with monkeypatch.context() as patched:
            propose = Mock(side_effect=lambda data, request, reply, caller: reply.fail(NO_LEADER()))
            patched.setattr(type(member.replica.pending), "propose", propose)
            monkeypatch.setattr(staging, "ABANDONED_SECONDS", 0)
            await until(lambda: propose.called)
        await until(lambda: not store_directories.restore_ids(tmp_path / "member"))


async def test_the_remedy_for_a_lack_of_space_names_the_replaced_state_only_if_there_is_one(tmp_path):
    async with running_member(tmp_path) as member:
        step, too_large = member.restoring.staging.step, Request(size=10**18)
        assert "--discard-replaced" not in (await step(too_large)).error
        await submit(member, await stage(member))
        assert "--discard-replaced" in (await step(too_large)).error


async def test_the_store_is_flushed_before_the_switch_holds_up_writes(tmp_path):
    async with running_member(tmp_path) as member:
        switch = await stage(member)
        await submit(member, etcdserverpb.PutRequest(key=b"last"))
        assert (await member.restoring.staging.step(switch)).is_staged
        shutil.copytree(tmp_path / "member" / "store", tmp_path / "after a kill")
    with closing(Backend.open(tmp_path / "after a kill")) as backend:
        assert Store(backend).get(b"last")
