"""Members with --cluster-hosts, mutual TLS and authentication, which are only ever started and stopped."""

from __future__ import annotations

import random
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import dualmode
from dualmode.api import etcdserverpb
from dualmode.main import main
from dualmode.member.directory import origin_record, store_directories
from dualmode.member.directory.start_checks import StoredState
from tests.harness.namespaces import unshare_command
from tests.harness.processes import environment, free_port
from tests.harness.servers import DUALMODE, make_certificates
from tests.harness.site import Site, open_site, until
from tests.member.directory.creation_times import needs_creation_times

pytestmark = [pytest.mark.interop, pytest.mark.slow]
FORCE = ("--force-new-cluster",)
NEEDS_WITNESSES = ("--cluster-witness-timeout=0",)
TOKEN = ("--initial-cluster-token=own",)
FREQUENT_SNAPSHOTS = ("--snapshot-count=10", "--experimental-snapshot-catchup-entries=2")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path, make_certificates(tmp_path / "certs")) as opened:
        yield opened


def replaced(before: dict[str, int], after: dict[str, int]) -> list[str]:
    """Return the names of the members whose ID has changed."""
    return sorted(name for name in before if before[name] != after[name])


def test_a_newly_bootstrapped_cluster_renews_and_expires_leases(site: Site) -> None:
    """`bootstrap` starts three members that find each other by host name, and puts "leased" with a 3600 s lease."""
    site.bootstrap()
    with site.root(1) as etcd:
        assert etcd.refresh_lease(etcd.get("leased").lease) == 3600
        etcd.put("brief", "value", lease=etcd.lease(2, keep_alive=False).grant())
        until(lambda: etcd.get("brief") is None)


def test_the_cluster_is_unhealthy_while_a_member_is_not_listed(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    """The leader also removes a member that stops during its repair. Another restart would then stop the cluster."""
    ids, tls = site.bootstrap(), site.tls
    check = ["ctl", "endpoint", "health", "--cluster", f"--endpoints={site.members[0].url}", "--user=root:secret"]
    check += [
        f"--cacert={tls.authority}",
        f"--cert={tls.nameless}",
        f"--key={tls.nameless_key}",
        "--command-timeout=1m",
    ]
    site.stop(2)
    with site.root(0) as etcd:
        until(lambda: etcd.remove_member(ids["m2"]) is None)
    assert main(check, {}) == 1
    assert "fewer members are listed" in capsys.readouterr().err
    site.launch(2)
    assert main([*check, "--wait=90s"], {}) == 0
    assert capsys.readouterr().out.count("is healthy") == 3


@pytest.mark.full
def test_a_former_sole_voter_keeps_its_identity_while_it_replays_its_log(site: Site) -> None:
    """Member 0 starts alone, the cluster grows to three, and member 0 is killed.

    Its store still lists one voter until the log is replayed. That must not make it rejoin under a new ID.
    """
    site.launch(0, size=1)
    until(lambda: site.is_ready(0))
    site.stop(0)  # The store now lists one voter, and is not flushed again.
    site.launch(0, size=1, flags=TOKEN)
    until(lambda: site.is_ready(0))
    with site.client(0) as etcd:
        for batch in range(400):
            puts = [{"request_put": {"key": b"old/%d/%d" % (batch, number)}} for number in range(128)]
            etcd.call("/etcdserverpb.KV/Txn", etcdserverpb.TxnRequest(success=puts), etcdserverpb.TxnResponse)
        etcd.delete_prefix("old/")  # Replaying a large deletion takes many turns of the event loop.
    site.launch(1, 2, flags=TOKEN)
    initial_ids = site.populate()
    site.members[0].running.kill()
    site.launch(0)
    assert site.wait_for_voters(0, 1, 2) == initial_ids


@pytest.mark.full
def test_lost_damaged_diverged_and_rolled_back_data_is_replaced(site: Site) -> None:
    """A member with bad data discards it and rejoins under a new ID, without an operator. `replaced` lists those.

    In turn: a deleted directory, a flipped bit, a directory reverted to an older copy, and a CORRUPT alarm.
    """
    initial_ids = site.bootstrap()

    site.members[0].running.kill()
    shutil.rmtree(site.data_dir(0))
    site.launch(0)
    after_loss = site.wait_for_voters(0, 1, 2)
    assert replaced(initial_ids, after_loss) == ["m0"]

    with site.root(1) as etcd:
        etcd.put("large", random.Random(0).randbytes(100_000))  # Only the scrub reads it, once the member runs.
    site.stop(1)
    [table] = site.data_dir(1).glob("member/store*/*.blob")
    content = bytearray(table.read_bytes())
    content[50_000] ^= 1
    table.write_bytes(content)
    site.launch(1, flags=("--initial-corrupt-check=false",))
    until(lambda: "\ndualmode_recent_repairs 1" in site.get(1, "/metrics").text)
    after_damage = site.wait_for_voters(0, 1, 2)
    assert replaced(after_loss, after_damage) == ["m1"]
    assert (site.data_dir(1) / "member.old" / table.parent.name / table.name).read_bytes() == content

    # The whole cluster restarts, so no leader remembers what m2 had acknowledged.
    site.stop(2)
    shutil.copytree(site.data_dir(2), site.directory / "copy")
    site.launch(2)
    assert site.wait_for_voters(0, 1, 2) == after_damage
    with site.root(2) as etcd:
        etcd.put("late", "value")
        request = etcdserverpb.StatusRequest()
        status = etcd.call("/etcdserverpb.Maintenance/Status", request, etcdserverpb.StatusResponse)
    # A copy that is too recent for the others to have noticed is harmless, and is not replaced.
    until(lambda: site.recorded_index(0, after_damage["m2"]) >= status.raftAppliedIndex)
    site.stop(0, 1, 2)
    shutil.rmtree(site.data_dir(2))
    (site.directory / "copy").rename(site.data_dir(2))
    site.launch(0, 1, 2)
    after_rollback = site.wait_for_voters(0, 1, 2)
    assert replaced(after_damage, after_rollback) == ["m2"]

    with site.root(1) as etcd:
        alarm = etcdserverpb.AlarmRequest(action="ACTIVATE", memberID=after_rollback["m0"], alarm="CORRUPT")
        etcd.call("/etcdserverpb.Maintenance/Alarm", alarm, etcdserverpb.AlarmResponse)
    until(lambda: "\ndualmode_recent_repairs 1" in site.get(0, "/metrics").text)
    assert replaced(after_rollback, site.wait_for_voters(0, 1, 2)) == ["m0"]
    with site.root(0) as etcd:
        assert etcd.get("late").value == b"value"
        etcd.put("last", "value")


@pytest.mark.full
def test_a_member_asks_for_a_new_identity_only_once_its_disk_has_space(site: Site) -> None:
    unshare_command()
    ids, member, disk = site.bootstrap(), site.members[2], site.data_dir(2)
    site.kill(2)
    script = f'mount -t tmpfs -o size=64m tmpfs {disk} && fallocate -l 63m {disk}/filler && exec "$@"'
    member.program = ("unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", *DUALMODE, "member")
    site.launch(2)
    site.wait_for_reason(2, "too full to join")
    with site.root(0) as etcd:
        assert {one.name: one.id for one in etcd.members()} == ids
    Path(f"/proc/{member.running.pid}/root{disk}/filler").unlink()
    assert replaced(ids, site.wait_for_voters(0, 1, 2)) == ["m2"]


@pytest.mark.full
def test_a_single_member_grows_to_three(site: Site) -> None:
    site.launch(0, size=1)
    site.put(0, "early")
    site.stop(0)
    site.launch(0, 1, 2, size=3)
    assert len(site.populate()) == 3
    with site.root(2) as etcd:
        assert etcd.get("early")


@pytest.mark.full
def test_a_single_member_that_keeps_its_size_serves_while_it_waits_to_grow(site: Site) -> None:
    site.launch(0, size=1)
    site.put(0, "early")
    site.stop(0)
    site.launch(0, size=3, flags=("--cluster-size=1",))
    assert site.has(0, "early")
    site.launch(1, 2, size=3)
    ids = site.populate()
    site.stop(0)
    site.launch(0, size=3)
    assert site.wait_for_voters(0, 1, 2) == ids


@pytest.mark.full
def test_the_cluster_grows_shrinks_and_follows_new_addresses(site: Site) -> None:
    """Members join, leave and update their peer URLs by themselves when --cluster-size or their ports change.

    The numbers select members. `wait_for_reason` waits until /readyz gives that reason for not being ready.
    """
    initial_ids = site.bootstrap()
    site.launch(3, 4, size=5)
    grown = site.wait_for_voters(0, 1, 2, 3, 4)

    site.stop(4)
    site.launch(4, size=4)
    site.wait_for_reason(4, "surplus")
    site.stop(3, 4)  # m3 is not given the new size.
    assert site.wait_for_voters(0, 1, 2) == initial_ids

    site.stop(0, 1, 2)
    site.peer_ports[:3] = site.peer_ports[1], site.peer_ports[0], free_port()
    site.launch(0, 1, 2)
    site.launch(3, size=4)  # on its old volume
    assert site.wait_for_voters(0, 1, 2, 3)["m3"] != grown["m3"]
    expected = {f"m{number}": [f"https://127.0.0.1:{site.peer_ports[number]}"] for number in range(4)}
    with site.root(0) as etcd:
        until(lambda: {member.name: list(member.peer_urls) for member in etcd.members()} == expected)


@pytest.mark.full
def test_after_quorum_loss_members_wait_for_force_new_cluster_or_an_intact_backup(site: Site) -> None:
    """With two of three directories lost, members wait for --force-new-cluster instead of restoring an older backup.

    With all three lost, they restore the backup from --restore-from, but wait while it is damaged.
    """
    backups = site.directory / "backups"
    backups.mkdir()
    restore = (f"--restore-from={backups}",)
    site.bootstrap(flags=restore)
    files = site.tls.without_user().client_flags()
    take_backup = [*DUALMODE, "backup", "take", str(backups), f"--endpoints={site.members[0].url}", *files]
    subprocess.run([*take_backup, "--user=root:secret"], check=True, env=environment(), timeout=90)
    with site.root(0) as etcd:
        etcd.put("after the backup", "value")
        revision = etcd.get("after the backup").mod_revision

    site.stop(0, 1, 2)
    for number in (0, 1):
        shutil.rmtree(site.data_dir(number))
    site.launch(0, 1, 2, flags=restore)
    site.wait_for_reason(0, "m2 has data")
    assert "--force-new-cluster" in site.get(0, "/readyz").text
    assert not (site.data_dir(0) / "member").exists()
    site.stop(2)
    site.launch(2, flags=(*restore, *FORCE))
    site.wait_for_voters(0, 1, 2)
    with site.root(0) as etcd:
        assert etcd.get("after the backup").mod_revision == revision

    site.stop(0, 1, 2)
    for number in range(3):
        shutil.rmtree(site.data_dir(number))
    [backup] = backups.glob("*.db")
    content = backup.read_bytes()
    backup.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    site.launch(0, 1, 2, flags=restore)
    site.wait_for_reason(0, "will not start empty")
    backup.write_bytes(content)
    site.wait_for_voters(0, 1, 2)
    with site.root(1) as etcd, pytest.raises(Exception, match="compacted"):
        etcd.get("leased", revision=revision)


@pytest.mark.full
def test_a_static_cluster_replaces_a_lost_member_and_switches_to_cluster_hosts(site: Site) -> None:
    """`listed=True` starts a member with --initial-cluster; otherwise it finds its peers with --cluster-hosts.

    With the latter, it waits up to --cluster-witness-timeout for its peers to confirm that its data is current.
    `wait_for_reason` waits until /readyz gives that reason for not being ready.
    """
    initial_ids = site.bootstrap(listed=True)
    site.stop(2)
    shutil.rmtree(site.data_dir(2))
    site.launch(2, flags=("--initial-cluster-state=existing", "--replace-lost-member"), listed=True)
    repaired = site.wait_for_voters(0, 1, 2)
    assert replaced(initial_ids, repaired) == ["m2"]

    site.stop(0, 1)
    site.launch(0, flags=NEEDS_WITNESSES)
    site.wait_for_reason(0, "no response from m1")
    site.stop(0)
    site.launch(0, flags=("--cluster-witness-timeout=1ms",))
    until(lambda: site.is_ready(0))
    site.launch(1, flags=FORCE)
    assert site.wait_for_voters(0, 1, 2) == repaired
    site.stop(0, 1, 2)
    site.launch(1, flags=FORCE)  # The refused flag stays without effect now that no member leads.
    site.wait_for_reason(1, "no response from")
    site.stop(1)
    site.launch(0, 2)
    (site.data_dir(1) / "member" / "dualmode.json").write_text("damaged")
    site.launch(1)
    assert replaced(repaired, site.wait_for_voters(0, 1, 2)) == ["m1"]


@pytest.mark.full
def test_a_cluster_started_from_copies_runs_apart_from_the_original(site: Site, tmp_path: Path) -> None:
    """The copies have the same names, token and CA, and differ only in their addresses. The original then restarts."""
    ids = site.bootstrap()
    site.stop(0, 1, 2)
    (tmp_path / "copy").mkdir()
    with open_site(tmp_path / "copy", site.tls) as copy:
        for number in range(3):
            shutil.copytree(site.data_dir(number), copy.data_dir(number))
        site.launch(0, 1, 2)
        site.put(0, "original")
        site.stop(2)  # Its identity is free for the copy to take.
        copy.launch(0, 1, 2)
        copy.put(2, "copy")
        site.launch(2)
        assert site.wait_for_voters(0, 1, 2) == copy.wait_for_voters(0, 1, 2) == ids
        assert [(one.has(2, "original"), one.has(2, "copy")) for one in (site, copy)] == [(True, False), (False, True)]
        with site.root(0) as etcd:
            urls = {url for member in etcd.members() for url in member.peer_urls}
        assert urls == {member.peer_url for member in site.members[:3]}


def roll_m1_back_while_m2_has_the_last_write(site: Site, is_snapshot: bool = True) -> dict[str, int]:
    """Leave all members stopped. m1 has forgotten the key "last" and its term, and m0 never had them.

    Unlike a copy of its files, a snapshot of its volume gives m1 no evidence of that.
    """
    ids = site.bootstrap()
    site.kill(0, 1)
    shutil.copytree(site.data_dir(1), site.directory / "copy")
    site.launch(1)
    site.put(2, "last")
    site.kill(1)
    site.stop(2)
    shutil.rmtree(site.data_dir(1))
    (site.directory / "copy").rename(site.data_dir(1))
    if is_snapshot:
        origin_record.confirm(site.data_dir(1) / "member")
    return ids


@pytest.mark.full
@needs_creation_times
def test_a_member_on_a_copy_of_its_files_waits_for_the_member_that_has_its_last_write(site: Site) -> None:
    roll_m1_back_while_m2_has_the_last_write(site, is_snapshot=False)
    site.launch(0, 1, flags=("--cluster-witness-timeout=1ms",))
    site.wait_for_reason(0, "no leader")
    site.wait_for_reason(1, "files have been copied or restored")
    site.launch(2)
    assert site.has(0, "last")
    site.wait_for_voters(0, 1, 2)
    site.kill(0, 1, 2)
    site.launch(0, 1)
    assert site.has(1, "last"), "the files are its own again"


@pytest.mark.full
def test_writes_that_a_rollback_has_lost_raise_an_alert_and_can_be_exported(site: Site) -> None:
    ids = roll_m1_back_while_m2_has_the_last_write(site)
    site.launch(0, 1, flags=FREQUENT_SNAPSHOTS)
    for _ in range(30):
        site.put(0, "later")
    site.launch(2)
    assert_waits_to_give_up_its_log(site, 2)
    file, restored = site.directory / "lost.db", site.directory / "restored"
    for words in (("export", site.data_dir(2), file), ("restore", file, f"--data-dir={restored}")):
        subprocess.run([*DUALMODE, "snapshot", *words], check=True, env=environment(), timeout=90)
    with dualmode.Member(data_dir=restored) as member, member.client(user="root", password="secret") as etcd:
        assert (etcd.get("last").value, etcd.get("later")) == (b"value", None)
    (site.data_dir(2) / "join-anyway").touch()
    assert replaced(ids, site.wait_for_voters(0, 1, 2)) == ["m2"]
    assert "\ndualmode_member_has_lost_writes 0" in site.get(2, "/metrics").text


@pytest.mark.full
def test_a_rollback_loses_nothing_if_the_members_wait_for_witnesses(site: Site) -> None:
    roll_m1_back_while_m2_has_the_last_write(site)
    site.launch(0, 1, flags=NEEDS_WITNESSES)
    site.wait_for_reason(1, "no response from m2")
    site.launch(2)
    assert site.has(0, "last")


@pytest.mark.full
@pytest.mark.parametrize("flags", [(), FREQUENT_SNAPSHOTS], ids=["append", "snapshot"])
def test_a_manual_member_with_lost_writes_exits_instead_of_following_the_leader(site: Site, flags) -> None:
    """It asks for no reports, so only the leader's messages can show the loss."""
    roll_m1_back_while_m2_has_the_last_write(site)
    site.launch(0, 1, flags=flags)
    for _ in range(30):
        site.put(0, "later")
    site.launch(2, flags=("--initial-corrupt-check=false",), listed=True)
    assert site.members[2].running.wait_for_exit() == 1
    log = site.members[2].running.log_path.read_text()
    assert "dualmode snapshot export" in log
    assert ("loading a snapshot" in log, "applied snapshot" in log) == (bool(flags), False)
    site.put(0, "unharmed")


@pytest.mark.full
def test_a_start_anyway_file_without_effect_is_logged_when_it_is_deleted(site: Site) -> None:
    path = site.data_dir(0) / "start-anyway"
    path.parent.mkdir(mode=0o700, parents=True)
    path.touch()
    site.launch(0, size=1)
    until(lambda: site.is_ready(0))
    log = site.members[0].running.log_path
    assert "it was created before this wait" in log.read_text()
    path.touch()
    until(lambda: "the cluster has a leader" in log.read_text())
    assert not path.exists()


def lose_m2_while_m1_is_behind(site: Site) -> None:
    """Leave all members stopped, with the key "last" on m0 and m2 only."""
    site.bootstrap()
    site.stop(1)
    site.put(0, "last")
    site.kill(0, 2)


@pytest.mark.full
def test_waiting_members_show_their_logs_refuse_the_wrong_survivor_and_start_on_request(site: Site) -> None:
    lose_m2_while_m1_is_behind(site)
    (site.data_dir(0) / "start-anyway").touch()  # It was not created during the wait.
    site.launch(0, flags=NEEDS_WITNESSES)
    site.wait_for_reason(0, "no response from")
    site.launch(1, flags=FORCE)
    site.wait_for_reason(1, "refused, because m0 has a longer log")
    site.wait_for_reason(0, "m1 has data up to entry")
    metrics = site.get(0, "/metrics").text.splitlines()
    indexes = dict(line.split() for line in metrics if line.startswith("dualmode_observed_log_index"))
    m0, m1 = (int(indexes[f'dualmode_observed_log_index{{name="m{number}"}}']) for number in (0, 1))
    assert m0 > m1 > 0
    assert f"m0 (this member) has data up to entry {m0} " in site.get(0, "/readyz").text

    (site.data_dir(0) / "start-anyway").touch()
    assert site.has(1, "last")
    assert not (site.data_dir(0) / "start-anyway").exists()


@pytest.mark.full
@pytest.mark.parametrize("was_visible", [True, False])
def test_a_longer_log_is_given_up_for_a_forced_cluster_only_on_request(site: Site, was_visible: bool) -> None:
    lose_m2_while_m1_is_behind(site)
    if was_visible:
        site.launch(0)
        site.wait_for_reason(0, "no response from")
        site.launch(1, flags=FORCE)
        site.wait_for_reason(1, "force-anyway")
        (site.data_dir(1) / "force-anyway").touch()
    else:
        site.launch(1, flags=FORCE)
        until(lambda: site.is_ready(1))
        site.launch(0)
        site.wait_for_reason(0, "join-anyway")
        assert not (site.data_dir(0) / "member.old").exists()
        (site.data_dir(0) / "join-anyway").touch()
    site.wait_for_voters(0, 1)
    assert not site.has(0, "last")


def assert_waits_to_give_up_its_log(site: Site, number: int) -> None:
    site.wait_for_reason(number, "join-anyway")
    assert "\ndualmode_member_has_lost_writes 1" in site.get(number, "/metrics").text
    assert not (site.data_dir(number) / "member.old").exists()


@pytest.mark.full
def test_a_member_that_is_newer_than_the_forced_copy_neither_leads_nor_gives_up_its_log(site: Site) -> None:
    site.bootstrap()
    site.stop(0)
    shutil.copytree(site.data_dir(0), site.directory / "copy")
    site.launch(0)
    site.kill(1)
    shutil.rmtree(site.data_dir(1))
    site.launch(1)  # It gets an ID that the copy lacks.
    site.wait_for_voters(0, 1, 2)
    site.put(1, "newer")
    site.kill(0, 1, 2)
    for number in (0, 2):
        shutil.rmtree(site.data_dir(number))
    (site.directory / "copy").rename(site.data_dir(0))
    site.launch(0, flags=FORCE)
    site.launch(2)
    site.wait_for_voters(0, 2)
    site.put(0, "forced")
    site.launch(1)
    assert_waits_to_give_up_its_log(site, 1)
    site.kill(0)
    site.launch(0)
    assert site.has(0, "forced")
    (site.data_dir(1) / "join-anyway").touch()
    site.wait_for_voters(0, 1, 2)
    assert site.has(1, "forced")
    assert not site.has(1, "newer")


def force_a_copy_and_reattach_the_original(site: Site, forced: int, flags: tuple[str, ...] = ()) -> None:
    """Force a copy of m0 on machine `forced`, and leave m0 stopped on its original, which alone has the key "newer"."""
    site.bootstrap()
    site.stop(0)
    copy, original = site.directory / "copy", site.directory / "original"
    shutil.copytree(site.data_dir(0), copy)
    site.launch(0)
    site.put(0, "newer")
    site.kill(0, 1, 2)
    site.data_dir(0).rename(original)
    site.data_dir(1).rename(site.directory / "old m1")
    shutil.rmtree(site.data_dir(2))
    copy.rename(site.data_dir(forced))
    site.launch(forced, flags=(*FORCE, *flags))
    site.launch(1 - forced, 2, flags=flags)
    site.wait_for_voters(0, 1, 2)
    site.put(1, "forced")
    site.stop(0)
    shutil.rmtree(site.data_dir(0))
    original.rename(site.data_dir(0))


@contextmanager
def silent_host(site: Site) -> Iterator[tuple[str, ...]]:
    """Yield flags that add a host which never responds, so that each survey takes seconds."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ports = (*site.peer_ports[:3], silent.getsockname()[1])
        yield ("--cluster-hosts=" + ",".join(f"localhost:{port}" for port in ports),)


@pytest.mark.full
def test_the_original_of_a_forced_copy_keeps_its_log_after_a_start_without_witnesses(site: Site) -> None:
    force_a_copy_and_reattach_the_original(site, 0, FREQUENT_SNAPSHOTS)
    for _ in range(30):
        site.put(1, "later")
    with silent_host(site) as flags:
        with site.paused(1, 2):
            site.launch(0, flags=flags)
            site.wait_for_reason(0, "cannot rule out")
            (site.data_dir(0) / "start-anyway").touch()
            site.wait_for_reason(0, "the cluster has no leader")
        assert_waits_to_give_up_its_log(site, 0)
    assert "loading a snapshot" not in (site.directory / "m0.log").read_text()


@pytest.mark.full
def test_the_leader_of_a_revived_old_cluster_stops_when_the_forced_one_returns(site: Site) -> None:
    force_a_copy_and_reattach_the_original(site, 0)
    (site.directory / "old m1").rename(site.data_dir(3))
    with site.paused(1, 2):
        site.launch(0, 3, size=4)
        site.put(0, "revived")
    for number in (0, 3):
        assert_waits_to_give_up_its_log(site, number)


@pytest.mark.full
@pytest.mark.parametrize("forced", [0, 1], ids=["in its place", "on another machine"])
def test_the_original_of_a_forced_copy_keeps_its_log_and_leaves_the_cluster_alone(site: Site, forced: int) -> None:
    force_a_copy_and_reattach_the_original(site, forced)
    site.launch(0)
    assert_waits_to_give_up_its_log(site, 0)
    site.put(1, "later")
    (site.data_dir(0) / "join-anyway").touch()
    site.wait_for_voters(0, 1, 2)
    assert [site.has(0, key) for key in ("newer", "forced", "later")] == [False, True, True]


@pytest.mark.full
def test_a_forced_cluster_grows_beside_a_member_that_was_forced_separately(site: Site) -> None:
    lose_m2_while_m1_is_behind(site)
    shutil.rmtree(site.data_dir(2))
    site.launch(1, flags=FORCE)
    until(lambda: site.is_ready(1))
    site.kill(1)
    site.launch(0, flags=FORCE)
    until(lambda: site.is_ready(0))
    site.launch(1)
    site.wait_for_reason(1, "forced separately")
    with silent_host(site) as flags:  # m2 catches up before its first survey ends.
        site.launch(2, flags=flags)
        site.wait_for_voters(0, 2)
        assert site.epoch(2) == site.epoch(0) != site.epoch(1)
    site.kill(1)
    shutil.rmtree(site.data_dir(1))
    site.launch(1)
    site.wait_for_voters(0, 1, 2)
    assert not (site.data_dir(2) / "member.old").exists()


@pytest.mark.full
def test_forcing_without_the_unattended_options_protects_a_longer_log_too(site: Site) -> None:
    lose_m2_while_m1_is_behind(site)
    site.launch(1, flags=FORCE, listed=True)
    until(lambda: site.is_ready(1))
    site.launch(0)
    assert_waits_to_give_up_its_log(site, 0)


@pytest.mark.full
def test_a_cluster_is_not_forced_until_its_record_is_saved(site: Site) -> None:
    lose_m2_while_m1_is_behind(site)
    member_dir = site.data_dir(1) / "member"

    def read_log():
        wal_dir = member_dir / "wal"
        found = StoredState.read(store_directories.select(member_dir, wal_dir)).read_log(wal_dir)
        return found.hard_state, [(entry.type, entry.term, entry.index, entry.data) for entry in found.entries]

    log = read_log()
    (member_dir / "epoch.tmp").mkdir()
    site.launch(1, flags=FORCE)
    assert site.members[1].running.wait_for_exit() != 0
    assert "epoch.json" in site.members[1].running.log_path.read_text()
    assert read_log() == log


@pytest.mark.full
def test_forcing_that_is_repeated_after_a_crash_still_protects_a_longer_log(site: Site) -> None:
    """The second attempt finds a log that has grown by the first one's entries, beyond the end of m0's."""
    lose_m2_while_m1_is_behind(site)
    identity = site.data_dir(1) / "member" / "identity.json"
    with_unused_flag = identity.read_bytes()
    for _ in range(2):
        identity.write_bytes(with_unused_flag)
        site.launch(1, flags=FORCE)
        until(lambda: site.is_ready(1))
        site.kill(1)
    site.launch(1, size=1)
    site.launch(0)
    assert_waits_to_give_up_its_log(site, 0)


@pytest.mark.full
def test_members_that_all_lost_the_end_of_their_logs_advise_forcing(site: Site) -> None:
    site.bootstrap(flags=("--unsafe-no-fsync=false",))  # Only synced writes are missed.
    segments = [path for number in range(3) for path in site.data_dir(number).glob("member/wal/*.wal")]
    earlier = {path: path.read_bytes() for path in segments}
    for number in range(3):
        site.put(number, "last")
    site.kill(0, 1, 2)
    for path, content in earlier.items():
        path.write_bytes(content)
    site.launch(0, 1, 2)
    until(lambda: site.get(0, "/readyz").text.count("is damaged, with data up to entry") == 3)
    advised = re.search(r"start m(\d), which has the longest log, once with --force", site.get(0, "/readyz").text)
    site.stop(int(advised[1]))
    site.launch(int(advised[1]), flags=FORCE)
    site.wait_for_voters(0, 1, 2)


@pytest.mark.full
def test_an_old_majority_waits_beside_a_new_cluster(site: Site) -> None:
    site.bootstrap()
    site.kill(0, 1, 2)
    shutil.rmtree(site.data_dir(0))
    site.launch(0, size=1)
    until(lambda: site.is_ready(0))
    site.launch(1, 2)
    for number in (1, 2):
        site.wait_for_reason(number, "m0 at --cluster-hosts belongs to another one")
