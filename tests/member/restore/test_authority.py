"""A restore rewinds keys, and leaves a running cluster its users and its leases."""

import re
import shlex

import grpc
import pytest

import dualmode
from dualmode.ctl.backup import restore_steps
from tests.harness.grpc_client import Client, error_of
from tests.harness.waiting import eventually
from tests.member.restore.commands import Request, keys_of, run
from tests.member.restore.sites import BAD, GOOD, enable_authentication

pytestmark = pytest.mark.slow


def kv(site, key):
    return site.client.Range(key=key).kvs[0]


def test_access_that_was_taken_away_stays_away(site):
    client = site.client
    enable_authentication(client, "old")
    client.RoleAdd(name="reader")
    client.RoleGrantPermission(name="reader", perm={"key": b"a"})
    site.run("snapshot", "save", site.file, "--user=root:old")
    client.UserDelete(name="app")
    client.RoleRevokePermission(role="reader", key=b"a")
    client.UserChangePassword(name="root", password="new")
    client.log_in("root", "new")
    assert re.search("keeps its 1 user, .*\n.* add --restore-users", site.restore("--apply", "--user=root:new"))
    assert error_of(client.Range, key=b"a")[0] is grpc.StatusCode.UNAUTHENTICATED
    assert error_of(lambda: client.log_in("root", "old"))[0] is grpc.StatusCode.INVALID_ARGUMENT
    client.log_in("root", "new")
    assert (client.UserList().users, list(client.RoleGet(role="reader").perm)) == (["root"], [])


def test_a_protected_state_does_not_enter_an_open_cluster_unasked(site):
    enable_authentication(site.client, "old")
    assert "keeps its 2 users" in site.restore("--user=root:old"), "an open state may enter a protected cluster"
    site.run("snapshot", "save", site.file, "--user=root:old")
    site.client.AuthDisable()
    site.client.token = ""
    assert "add --without-authentication, or --restore-users" in site.restore("--apply", status=1)
    site.restore("--apply", "--without-authentication")
    assert keys_of(site.client) == BAD


def test_members_whose_data_differs_keep_none_of_it(site):
    site.client.UserAdd(name="app", options={"no_password": True})
    site.client.Alarm(action="ACTIVATE", memberID=1, alarm="CORRUPT")
    for flags in ((), ("--restore-users",), ("--restore-leases",)):
        assert "add --restore-users and --restore-leases" in site.restore("--apply", *flags, status=1)
    site.restore("--apply", "--restore-users", "--restore-leases")
    assert (keys_of(site.client), site.client.UserList().users) == (GOOD, [])


def test_the_preview_says_whether_authentication_changes(site):
    enable_authentication(site.client, "old")
    site.run("snapshot", "save", site.file, "--user=root:old")
    assert "Authentication stays enabled" in site.restore("--restore-users", "--user=root:old")
    site.client.AuthDisable()
    assert "Authentication will be enabled" in site.restore("--restore-users", "--accept-other-password")


def test_running_leases_keep_their_keys_and_a_released_one_returns_for_one_ttl(site):
    client = site.client
    for lease, ttl in ((7, 600), (8, 2)):
        client.LeaseGrant(ID=lease, TTL=ttl)
    for key, lease in ((b"released", 8), (b"same", 7), (b"changed", 7), (b"permanent", 0)):
        client.Put(key=key, value=b"old", lease=lease)
    client.LeaseGrant(ID=9, TTL=600)
    client.Put(key=b"gone", lease=9)
    site.run("snapshot", "save", site.file)
    client.DeleteRange(key=b"gone")
    for key in (b"changed", b"new", b"permanent"):
        client.Put(key=key, value=b"new", lease=7)
    eventually(lambda: "released" not in keys_of(client), "its lease expires")
    before = [kv(site, key) for key in (b"same", b"changed", b"new")]
    printed = site.restore("--apply")
    assert "continue with their 3 keys, including 2 that the state lacks" in printed
    assert "has 1 of the leased keys without a lease" in printed
    assert [kv(site, one.key) for one in before] == before
    assert (kv(site, b"permanent").value, kv(site, b"permanent").lease) == (b"old", 0)
    assert kv(site, b"gone").lease not in (0, 9), "its former holder, which still renews lease 9, does not hold it"
    assert client.LeaseTimeToLive(ID=kv(site, b"gone").lease).grantedTTL == 600
    assert client.LeaseTimeToLive(ID=9).TTL > 0
    eventually(lambda: "released" not in keys_of(client), "its lease expires again")
    site.restart()
    site.client.LeaseRevoke(ID=7)
    assert keys_of(site.client).keys() == {*BAD, "gone", "permanent"}


def test_a_backup_whose_last_write_is_a_kept_key_continues_the_location_and_is_restored(site, tmp_path):
    site.run("backup", "take", backups := tmp_path / "backups")
    site.client.Put(key=b"lock", lease=site.client.LeaseGrant(TTL=600).ID)
    before = kv(site, b"lock")
    site.run("restore", backups, "--to", 2, "--apply")
    site.run("backup", "take", backups)
    run("backup", "check", backups, "--read-all")
    site.run("restore", backups, "--apply", "--discard-replaced")
    assert (kv(site, b"lock"), keys_of(site.client)) == (before, GOOD | {"lock": ""})


@pytest.mark.parametrize("site", [{"await_restore": True}], indirect=True)
def test_a_cluster_that_never_had_a_key_gets_the_users_and_lease_ids_of_the_backup(site):
    with dualmode.Member(bcrypt_cost=4) as lost, lost.client() as etcd:
        lease = etcd.lease(600, keep_alive=False).grant().id
        etcd.put("lock", "", lease=lease)
        run("ctl", "user", "add", "app:app", "--endpoints", lost.url)
        etcd.snapshot(site.file)
    site.client.UserAdd(name="root", password="from a container's secret")
    site.restore("--apply")
    assert (site.client.UserList().users, kv(site, b"lock").lease) == (["app"], lease)
    assert "add --again=" in site.restore("--apply", status=1), "although it would now give the lease another ID"


def test_an_empty_cluster_that_gets_keys_meanwhile_is_not_replaced(site, monkeypatch):
    real_step = restore_steps.step
    with dualmode.Member() as empty, empty.client() as etcd:

        async def writing_first(cluster, request):
            if request.action == Request.BEGIN:
                etcd.put("order", "paid")
            return await real_step(cluster, request)

        monkeypatch.setattr(restore_steps, "step", writing_first)
        assert "have begun to write" in run("restore", site.file, "--apply", "--endpoints", empty.url, status=1)
        assert etcd.get("order")


@pytest.mark.parametrize("source", ["backups", "good.db"])
def test_another_clusters_backup_replaces_data_only_on_request(site, tmp_path, source):
    site.run("backup", "take", tmp_path / "backups")
    with dualmode.Member(name="production") as other, other.client() as etcd:
        command = "restore", tmp_path / source, "--endpoints", other.url
        assert "fills the empty cluster" in run(*command)
        etcd.put("order", "paid")
        for flags in ((), ("--apply",)):
            assert "add --accept-other-cluster" in run(*command, *flags, status=1)
        assert etcd.get("order")
        run(*command, "--apply", "--accept-other-cluster")
        assert etcd.get("order") is None
        assert "another cluster" not in run(*command), "the cluster's data now descends from that backup"


def test_a_second_rewind_keeps_the_original_state_and_the_printed_command_saves_it(site, tmp_path):
    site.run("snapshot", "save", second := tmp_path / "second.db")
    site.put({"never backed up": "1"})
    endpoints = f"--endpoints=http://127.0.0.1:1,{site.member.url}"
    printed = run("restore", site.file, "--apply", endpoints)
    assert site.run("restore", second).endswith("again with: --apply --discard-replaced\n")
    assert "add --discard-replaced" in site.run("restore", second, "--apply", status=1)
    site.run("restore", second, "--discard-replaced")  # A preview deletes nothing.
    assert keys_of(site.client) == GOOD
    undo = re.search("save that data with `dualmode ([^`]*)`", printed)[1]
    run(*shlex.split(undo.replace("FILE", str(original := tmp_path / "original.db"))))
    site.run("restore", original, "--apply")
    assert keys_of(site.client) == BAD | {"never backed up": "1"}


@pytest.mark.parametrize(
    ("method", "fields"), [("v3lockpb.Lock/Lock", {}), ("v3electionpb.Election/Campaign", {"value": b"v"})]
)
def test_a_former_holder_that_keeps_its_session_does_not_find_its_key_again(tmp_path, method, fields):
    """etcd's recipes adopt any key that is named after their lease, with its place in the queue."""
    with dualmode.Member() as member, Client(f"{member.host}:{member.port}", timeout_seconds=60) as client:
        for lease in (77, 78):
            client.LeaseGrant(ID=lease, TTL=600)
        client(method, name=b"job", lease=77, **fields)
        client.Put(key=b"job-77", lease=77)
        run("snapshot", "save", file := tmp_path / "held.db", "--endpoints", member.url)
        client.DeleteRange(key=b"job", range_end=b"jp")
        client(method, name=b"job", lease=78, **fields)
        assert "brings back 1 leased key " in run("restore", file, "--apply", "--endpoints", member.url)
        assert keys_of(client).keys() == {"job-77", "job/4e"}
