"""`dualmode restore` and its steps, against a single member."""

import gzip
import shutil
import threading
import time
import zipfile
from itertools import count

import grpc
import httpx
import pytest

import dualmode
from dualmode.client.status import CallError
from dualmode.ctl.backup import restore_steps
from dualmode.errors import Code
from tests.harness.grpc_client import Client, error_of
from tests.harness.servers import DUALMODE, ETCD
from tests.harness.waiting import eventually
from tests.member.restore.commands import (
    STEP,
    Request,
    begin,
    compressed,
    compressed_unchanged,
    failing_switch,
    keys_of,
    replaced_revision,
    restore_files,
    run,
    stage,
    switch,
    upload,
)
from tests.member.restore.sites import BAD, GOOD, enable_authentication
from tests.member.startup.conversion import sites as conversion

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "site", [{}, pytest.param({"storage_engine": "sqlite"}, marks=pytest.mark.full)], indirect=True
)
def test_a_restore_is_previewed_applied_and_undone(site, tmp_path):
    preview = site.restore()
    assert "has 1 key. It replaces the 2 keys" in preview
    assert "That time is the date of the file" in preview
    assert preview.endswith("run this again with: --apply\n")
    assert (keys_of(site.client), restore_files(site.data_dir)) == (BAD, [])
    term, watch = (
        site.client.Status().raftTerm,
        site.client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"a"}}),
    )
    assert next(watch).created
    earliest = int((time.time() - 1_735_689_600) * 100_000)
    assert replaced_revision(site.restore("--apply")) == 4
    assert earliest <= next(watch).compact_revision == site.client.Range(key=b"a").header.revision < earliest + 10**8
    assert (keys_of(site.client), site.client.Status().raftTerm) == (GOOD, term)
    site.restart()
    assert keys_of(site.client) == GOOD
    assert "--replaced 4 " in site.findings()["replaced-state"]["remedy"]
    site.run("ctl", "diagnose")
    assert "ends at revision 4" in site.run("snapshot", "save", "--replaced=3", tmp_path / "bad.db", status=5)
    site.run("snapshot", "save", "--replaced=4", tmp_path / "bad.db")
    assert "loses every write that is not in that state" in site.run("restore", tmp_path / "bad.db", "--apply")
    assert keys_of(site.client) == BAD
    eventually(lambda: len(list(site.data_dir.glob("member/store*"))) == 2, "only the last replaced store is kept")
    assert "has deleted" in site.run("restore", "--discard-replaced")
    assert len(list(site.data_dir.glob("member/store*"))) == 1
    assert "replaced-state" not in site.findings()
    assert "keeps no" in site.run("restore", "--discard-replaced")


def test_a_repeated_command_loses_nothing(site, tmp_path, monkeypatch):
    site.restore("--apply")
    monkeypatch.setattr(
        "dualmode.storage.bbolt.compressed.BLOCK_BYTES", 5000
    )  # Another machine may compress differently.
    site.put({"later": "1"})
    copy = shutil.copy(site.file, tmp_path / "copy.db")
    assert "loses the 1 revision" in site.run("restore", copy, "--apply", status=1)
    preview = site.run("restore", copy)
    assert "Warning: this may be a repetition" in preview
    assert "--replaced 4 " in site.findings()["replaced-state"]["remedy"]
    advised = preview.rpartition("again with: ")[2].split()
    site.restore(*advised)
    site.put({"last": "1"})
    site.restore(*advised, status=1)
    assert keys_of(site.client).keys() == {"a", "last"}
    site.restore("--apply", "--again", "--discard-replaced")
    assert keys_of(site.client) == GOOD
    assert "meanwhile" in error_of(begin, client=site.client, database=b"from a command that has seen no restore")[1]


def test_the_same_arguments_are_a_repetition_for_a_location_but_not_for_a_file(site, tmp_path):
    site.restore("--apply")
    site.put({"later": "1"})
    site.run("snapshot", "save", site.file)
    site.restore("--apply", "--discard-replaced")
    site.run("snapshot", "save", other := tmp_path / "other.db")
    assert "add --again=" in site.run("restore", other, "--apply", "--again=5", status=1)
    for status in (0, 1):
        site.run("backup", "take", tmp_path / "backups")
        site.run("restore", tmp_path / "backups", "--apply", "--discard-replaced", status=status)


def test_only_root_restores_and_no_token_or_permission_survives(site, tmp_path, monkeypatch):
    enable_authentication(site.client, "old")
    site.run("snapshot", "save", secured := tmp_path / "secured.db", "--user=root:old")
    site.client.UserChangePassword(name="root", password="new")
    site.client.log_in("root", "new")
    for login in ((), ("--user=app:app",)):
        site.run("restore", secured, "--apply", *login, status=1)
        site.run("restore", "--discard-replaced", *login, status=1)
    flags = "--apply", "--restore-users", "--discard-replaced"
    assert "--without-authentication" in site.restore(*flags, "--user=root:new", status=1)
    assert "--accept-other-password" in site.run("restore", secured, *flags, "--user=root:new", status=1)
    real_step = restore_steps.step

    async def losing_the_response(cluster, request):
        if (await real_step(cluster, request)).completed.id and request.action == Request.SWITCH:
            monkeypatch.undo()
        return await real_step(cluster, request)

    monkeypatch.setattr(restore_steps, "step", losing_the_response)
    printed = site.run("restore", secured, *flags, "--user=root:new", "--accept-other-password")
    assert "Restored 2 keys" in printed
    assert "`dualmode restore FILE --restore-users " in printed
    assert ":new" not in printed
    site.run("restore", secured, "--user=root:old")
    assert error_of(site.client.Range, key=b"a")[0] is grpc.StatusCode.UNAUTHENTICATED
    site.client.token = ""
    assert not site.client("dualmodepb.Restore/Outcome", id=0).completed.id
    site.restore(*flags, "--user=root:old", "--without-authentication")
    assert "--accept-other-password" in site.run("restore", secured, "--apply", status=1)
    assert keys_of(site.client) == GOOD


def test_a_jwt_does_not_outlive_the_restore_of_another_password(tmp_path):
    (secret := tmp_path / "secret").write_bytes(b"s" * 32)
    options = {"auth_token": f"jwt,sign-method=HS256,priv-key={secret}", "bcrypt_cost": 4}
    with dualmode.Member(**options) as member, Client(f"{member.host}:{member.port}") as client:
        enable_authentication(client, "old")
        run("snapshot", "save", file := tmp_path / "old.db", "--user=root:old", "--endpoints", member.url)
        client.UserChangePassword(name="root", password="an intruder's")
        client.log_in("root", "an intruder's")
        run(
            "restore",
            file,
            "--apply",
            "--user=root:an intruder's",
            "--restore-users",
            "--accept-other-password",
            "--endpoints",
            member.url,
        )
        refusal = error_of(client.UserChangePassword, name="root", password="again")
        assert refusal == (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
        client.log_in("root", "old")
        assert client.UserList().users == ["app", "root"]


@pytest.mark.parametrize("way", ["restore", "backup restore", "backup restore with a small bump", "backup prepare"])
def test_a_jwt_of_a_lost_cluster_is_outdated_after_its_restore(tmp_path, way):
    def change_accounts(password):
        for number in range(5):
            client.RoleAdd(name=str(number))
        client.UserChangePassword(name="root", password=password)

    (secret := tmp_path / "secret").write_bytes(b"s" * 32)
    options = {"auth_token": f"jwt,sign-method=HS256,priv-key={secret}", "bcrypt_cost": 4}
    with dualmode.Member(**options) as lost, Client(f"{lost.host}:{lost.port}") as client:
        enable_authentication(client, "old")
        run("snapshot", "save", file := tmp_path / "old.db", "--user=root:old", "--endpoints", lost.url)
        change_accounts("an intruder's")
        token = client.log_in("root", "an intruder's").token
    options |= {"data_dir": tmp_path / "data", "await_restore": way == "restore"}
    if way == "backup prepare":
        run("backup", "prepare", file, "--output", prepared := tmp_path / "prepared.db")
        run("snapshot", "restore", prepared, "--data-dir", options["data_dir"])
    elif way != "restore":
        bump = ["--bump-revision=1", "--mark-compacted"] * way.endswith("bump")
        run("backup", "restore", file, "--data-dir", options["data_dir"], *bump)
    with dualmode.Member(**options) as member, Client(f"{member.host}:{member.port}") as client:
        if way == "restore":
            run("restore", file, "--apply", "--endpoints", member.url)
        client.token = token
        refusal = grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"
        assert error_of(client.Put, key=b"a") == error_of(client.AuthDisable) == refusal
        client.log_in("root", "old")
        change_accounts("new")  # These are as many changes as the lost cluster had.
        client.token = token
        assert error_of(client.Put, key=b"a") == error_of(client.AuthDisable) == refusal


def test_on_request_all_leases_end_and_restored_ones_expire(site):
    site.client.Put(key=b"leased", lease=site.client.LeaseGrant(TTL=2, ID=7).ID)
    site.run("snapshot", "save", site.file)
    site.client.LeaseGrant(TTL=600, ID=8)
    assert "every running lease ends" in site.restore("--apply", "--restore-leases")
    assert [site.client.LeaseTimeToLive(ID=lease).TTL for lease in (7, 8)] == [-1, -1]
    eventually(lambda: keys_of(site.client) == BAD, "the restored lease expires")


@pytest.mark.parametrize("site", [{"await_restore": True}], indirect=True)
def test_an_empty_cluster_is_live_but_serves_nothing_until_it_is_restored(site):
    def statuses():
        paths = ("/livez", "/health?serializable=true", "/readyz", "/health")
        return [httpx.get(site.member.url + path, trust_env=False).status_code for path in paths]

    with dualmode.Member() as lost, lost.client() as etcd:
        etcd.put("a", "good")
        run("snapshot", "save", site.file, "--endpoints", lost.url)
    assert statuses() == [200, 200, 503, 503]
    assert list(site.findings()) == ["awaiting-restore"]
    calls = [
        lambda: site.client.Put(key=b"a"),
        lambda: site.client.Range(key=b"a", serializable=True),
        lambda: site.client.LeaseGrant(TTL=9),
        lambda: next(site.client.stream("Snapshot", {}, keep_open=False)),
    ]
    assert all("waits for `dualmode restore" in error_of(call)[1] for call in calls)
    printed = site.restore("--apply")
    assert "fills the empty cluster" in printed
    assert "undo" not in printed
    assert (statuses(), keys_of(site.client)) == ([200] * 4, GOOD)
    assert not site.findings().keys() & {"awaiting-restore", "replaced-state"}
    eventually(lambda: site.client.Range(key=b"a").header.raft_term > 10**12, "the term passes the lost cluster's")


def test_a_file_that_cannot_be_staged_changes_nothing_and_is_deleted(site):
    database = compressed(site.file.read_bytes())
    for announced, sent, reason in (
        (database, bytes(len(database)), "hash"),
        (b"x" * 9999, b"x" * 9999, "invalid compressed block"),
        (compressed_unchanged(b"x" * 9999), compressed_unchanged(b"x" * 9999), "invalid database"),
    ):
        restore = begin(site.client, announced)
        assert reason in upload(site.client, restore, sent)[0].error
        assert not site.client(STEP, action=Request.SWITCH, **restore).completed.id
        assert (keys_of(site.client), restore_files(site.data_dir)) == (BAD, [])
    assert "--quota-backend-bytes" in site.client(STEP, record_bytes=10**12).members[0].error
    for size in ("size", "store_bytes"):
        assert "its disk can spare" in site.client(STEP, **{size: 10**15}).members[0].error
    too_large = {"action": Request.BEGIN, "size": 1, "sha256": bytes(32), "store_bytes": 10**15}
    assert "its disk can spare" in error_of(lambda: site.client(STEP, **too_large))[1]
    for fields in ({"action": Request.BEGIN, "size": 1}, {"action": Request.SWITCH}, {"action": 9, "id": 1}):
        assert error_of(lambda fields=fields: site.client(STEP, **fields))[0] is grpc.StatusCode.INVALID_ARGUMENT


def test_chunks_may_be_repeated_or_early_and_a_restart_begins_the_file_again(site):
    database = compressed(site.file.read_bytes())
    restore = begin(site.client, database)

    def send(offset, end):
        response = site.client(STEP, action=Request.UPLOAD, offset=offset, data=database[offset:end], **restore)
        return response.members[0].received_bytes

    assert [send(50, 100), send(0, 100), send(0, 50), send(50, 150)] == [0, 100, 100, 150]
    early = site.client.begin(STEP, Request(action=Request.UPLOAD, offset=200, data=database[200:300], **restore))
    send(150, 200)
    assert early.result().members[0].received_bytes == 300
    site.restart()
    assert begin(site.client, database) == restore
    assert send(150, 200) == 0
    assert upload(site.client, restore, database + b"beyond its size")[0].is_staged
    switch(site.client, restore)
    assert keys_of(site.client) == GOOD


def test_a_staged_store_outlasts_a_restart_and_bars_other_programs_until_it_is_cancelled(site):
    usual = site.marker()
    restore = stage(site.client, site.file)
    site.member.stop()
    assert site.marker() == 6
    assert "during a restore" in run("back-to-etcd", "--data-dir", site.data_dir, status=1)
    site.member.start()
    site.restart()
    assert site.client(STEP, action=Request.UPLOAD, **restore).members[0].is_staged
    assert not site.client(STEP, action=Request.CANCEL, **restore).completed.id
    assert error_of(lambda: site.client(STEP, action=Request.SWITCH, **restore))[0] is grpc.StatusCode.ABORTED
    eventually(lambda: (site.marker(), restore_files(site.data_dir)) == (usual, []), "the clean-up")
    assert keys_of(site.client) == BAD


def test_an_interrupted_command_cancels_its_restore(site, monkeypatch):
    real_step = restore_steps.step

    async def interrupted(cluster, request):
        if request.action == Request.SWITCH:
            raise KeyboardInterrupt
        return await real_step(cluster, request)

    monkeypatch.setattr(restore_steps, "step", interrupted)
    with pytest.raises(KeyboardInterrupt):
        site.restore("--apply")
    eventually(lambda: not restore_files(site.data_dir), "the clean-up")
    assert keys_of(site.client) == BAD


@pytest.mark.parametrize(
    "way", ["start", *(pytest.param(one, marks=pytest.mark.full) for one in ("export", "copy", "force", "lost store"))]
)
def test_a_member_that_stopped_at_the_switch(site, tmp_path, way):
    restore = stage(site.client, site.file)
    with failing_switch(site.data_dir):
        assert error_of(switch, client=site.client, restore=restore)
        assert site.member.wait(30)
    options = {"data_dir": site.data_dir, "force_new_cluster": way == "force"}
    if way == "export":
        run("snapshot", "export", site.data_dir, tmp_path / "exported.db")
        run("snapshot", "restore", tmp_path / "exported.db", "--data-dir", tmp_path / "new")
        options["data_dir"] = tmp_path / "new"
    elif way == "copy":
        run("backup", "copy", "--data-dir", site.data_dir, "--backup-dir", tmp_path / "new")
        options["data_dir"] = tmp_path / "new"
    elif way == "lost store":
        shutil.rmtree(*site.data_dir.glob("member/store.staged-*"))
        with pytest.raises(Exception, match="restores is missing"):
            site.member.start()
        return
    with dualmode.Member(**options) as member, Client(f"{member.host}:{member.port}") as client:
        assert keys_of(client) == GOOD
        assert client.Put(key=b"x").header.revision > 10**12


def test_the_backups_continue_in_the_same_location(site, tmp_path):
    backups, seen = tmp_path / "backups", 4
    site.run("backup", "take", backups)
    for point, keys in ((2, GOOD), (4, BAD)):
        assert site.run("restore", backups, "--to", point).endswith(
            f".db@{point} --apply\n" if point == 2 else "--apply\n"
        )
        site.run("restore", backups, "--to", point, "--apply", "--discard-replaced")
        assert keys_of(site.client) == keys
        assert seen < (seen := site.client.Range(key=b"a").header.revision)
        site.run("backup", "take", backups)
        run("backup", "check", backups)
        assert f"Chose revision {seen}" in site.run("restore", backups)


def test_the_recipes_of_the_python_client_carry_on(site):
    is_lost = threading.Event()
    with site.member.client() as etcd, etcd.mirror("") as mirror, etcd.lock("door", on_lost=is_lost.set):
        site.restore("--apply", "--restore-leases")
        mirror.wait_for(etcd.put("later", "1").revision, timeout=30)
        assert {key.decode(): mirror[key].text for key in mirror} == GOOD | {"later": "1"}
        assert is_lost.wait(30)


@pytest.mark.full
@pytest.mark.interop
def test_a_member_that_keeps_a_replaced_state_returns_to_etcd(tmp_path):
    site = conversion.Site(tmp_path / "disk")
    site.put((str(ETCD),), "a")
    with site.running(DUALMODE):
        run("snapshot", "save", file := tmp_path / "a.db", endpoint := f"--endpoints=127.0.0.1:{site.port}")
        run("ctl", "put", "mistake", "1", endpoint)
        run("restore", file, "--apply", endpoint)
    conversion.back_to_etcd(*site.flags)
    assert site.put((str(ETCD),), "b") == ["a", "b"]
    with dualmode.Member(await_restore=True) as founded:
        assert "--highest-cluster-version 3.5" in run("restore", file, "--endpoints", founded.url)


@pytest.mark.full
def test_a_file_of_many_chunks_arrives_although_calls_fail(site, monkeypatch):
    real_step, calls = restore_steps.step, count()

    async def failing_sometimes(cluster, request):
        if request.data and next(calls) in (3, 20):
            raise CallError(Code.UNAVAILABLE, "a lost connection")
        return await real_step(cluster, request)

    monkeypatch.setattr(restore_steps, "step", failing_sometimes)
    monkeypatch.setattr(restore_steps, "_CHUNK_BYTES", 12)
    monkeypatch.setattr(restore_steps, "_WINDOW_CHUNKS", 2)
    site.restore("--apply")
    assert next(calls) > 30
    assert keys_of(site.client) == GOOD


def test_the_replaced_state_of_a_stopped_member_is_exported(site, tmp_path):
    export = ("snapshot", "export", "--replaced", site.data_dir, tmp_path / "bad.db")
    site.restore("--apply")
    site.member.stop()
    assert "up to revision 4" in run(*export)
    site.member.start()
    site.run("restore", tmp_path / "bad.db", "--apply")
    site.run("restore", "--discard-replaced")
    site.restart()
    assert keys_of(site.client) == BAD
    site.member.stop()
    assert "has none" in run(*export, status=1)


@pytest.mark.parametrize(("writes", "is_successor"), [(1, True), (3, False)])
def test_the_term_rises_in_a_cluster_that_has_not_reached_the_backups_revision(site, writes, is_successor):
    """Clients may write to a cluster that was founded again before the operator restores it."""
    site.run("snapshot", "save", site.file)
    with dualmode.Member() as founded, Client(f"{founded.host}:{founded.port}") as client:
        for _ in range(writes):
            client.Put(key=b"early")
        run("restore", site.file, "--apply", "--accept-other-cluster", "--endpoints", founded.url)
        assert (client(STEP).completed.least_term > 10**12) == is_successor
        eventually(lambda: (client.Range(key=b"a").header.raft_term > 10**12) == is_successor, "the term")


def test_a_packed_snapshot_is_restored_and_a_broken_archive_is_explained(site, tmp_path):
    (packed := tmp_path / "good.db.gz").write_bytes(gzip.compress(site.file.read_bytes()))
    with zipfile.ZipFile(archive := tmp_path / "good.zip", "w", zipfile.ZIP_DEFLATED) as files:
        files.mkdir("snapshots")
        files.write(site.file, "snapshots/good.db")
    assert "That state has 1 key" in site.run("restore", archive)
    site.run("restore", packed, "--apply")
    assert keys_of(site.client) == GOOD
    with zipfile.ZipFile(archive, "a") as files:
        files.writestr("README", "")
    assert "an archive of 2 files; unpack it" in site.run("restore", archive, status=1)
    packed.write_bytes(packed.read_bytes()[:-20])
    assert "cannot be unpacked" in site.run("restore", packed, status=1)


def test_the_remedy_for_a_file_without_a_hash_is_this_commands_flag(site):
    site.file.write_bytes(site.file.read_bytes()[:-32])
    assert "etcd data directory, add --skip-hash-check" in site.restore(status=1)
    site.restore("--skip-hash-check")
