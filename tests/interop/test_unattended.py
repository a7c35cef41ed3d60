"""Members with --cluster-hosts, mutual TLS and authentication, which are only ever started and stopped."""

from __future__ import annotations

import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import pytest

from dualmode import Client
from dualmode.api import etcdserverpb
from dualmode.embed.member import wait_until
from dualmode.member.unattended.progress_record import read_progress
from tests.interop.clusters.cluster import Cluster
from tests.interop.processes import environment, free_port, is_http_ok
from tests.interop.servers import DUALMODE, make_certificates

pytestmark = [pytest.mark.interop, pytest.mark.slow]

POLL_SECONDS = 0.1


def until(is_true: Callable[[], bool]) -> None:
    """Wait until `is_true` returns True without raising. It polls slowly, to leave the processors to the members."""

    def paced() -> bool:
        time.sleep(POLL_SECONDS)
        return is_true()

    wait_until(paced, 90, "the condition was not met")


class Site:
    """The machines m0 to m4, with their ports, data directories and one shared certificate."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.directory, self.tls = cluster.directory, cluster.tls
        self.members = [cluster.prepare(f"m{number}", "dualmode") for number in range(5)]
        self.peer_ports = [member.listen_port for member in self.members]

    def launch(self, *numbers: int, size: int = 3, flags: tuple[str, ...] = (), listed: bool = False) -> None:
        """Start members, which find each other by name or, if `listed`, through --initial-cluster."""
        ports = self.peer_ports[:size]
        discovery = [f"--cluster-size={size}", "--cluster-hosts=" + ",".join(f"localhost:{port}" for port in ports)]
        if listed:
            discovery = ["--initial-cluster=" + ",".join(f"m{n}=https://127.0.0.1:{p}" for n, p in enumerate(ports))]
        for number in numbers:
            member, port = self.members[number], self.peer_ports[number]
            member.listen_port, member.peer_url, member.flags = port, f"https://127.0.0.1:{port}", (*discovery, *flags)
            self._cluster.launch(member, initial_cluster=None)

    def stop(self, *numbers: int) -> None:
        assert [self.members[number].running.stop() for number in numbers] == [0] * len(numbers)

    def data_dir(self, number: int) -> Path:
        return self.directory / f"m{number}"

    def is_ready(self, number: int) -> bool:
        return is_http_ok("127.0.0.1", self.members[number].metrics_port, "/readyz")

    def get(self, number: int, path: str) -> httpx.Response:
        return self._cluster.http.get(
            f"http://127.0.0.1:{self.members[number].metrics_port}{path}", headers={"connection": "close"}
        )

    def wait_for_reason(self, number: int, text: str) -> None:
        """Wait until a member is alive but not ready, for a reason that contains `text`."""
        until(lambda: text in self.get(number, "/readyz").text)
        assert self.get(number, "/livez").status_code == 200
        assert "\ndualmode_member_waiting 1" in self.get(number, "/metrics").text

    def client(self, number: int, **options: str) -> Client:
        files = {"ca_file": self.tls.authority, "cert_file": self.tls.nameless, "key_file": self.tls.nameless_key}
        return Client(self.members[number].url, timeout=30, **files, **options)

    def root(self, number: int) -> Client:
        return self.client(number, user="root", password="secret")

    def wait_for_voters(self, *numbers: int) -> dict[str, int]:
        """Wait until exactly these members are ready voters that have the test's data, and return their IDs."""
        ids: dict[str, int] = {}

        def are_voters() -> bool:
            assert all(map(self.is_ready, numbers)), [self.get(number, "/readyz").text for number in numbers]
            with self.root(numbers[0]) as etcd:
                members = etcd.members()
            ids.clear()
            ids.update({member.name: member.id for member in members if not member.is_learner})
            return len(members) == len(numbers) and sorted(ids) == [f"m{number}" for number in numbers]

        until(are_voters)
        for number in numbers:
            with self.root(number) as etcd:
                assert etcd.get("leased").lease
        return ids

    def bootstrap(self, flags: tuple[str, ...] = (), listed: bool = False) -> dict[str, int]:
        """Start three members and call `populate`."""
        self.launch(0, 1, 2, flags=flags, listed=listed)
        return self.populate()

    def populate(self) -> dict[str, int]:
        """Wait for three members, store a key with a lease, enable authentication, and return the members' IDs."""
        until(lambda: all(map(self.is_ready, range(3))))
        with self.client(0) as etcd:
            etcd.put("leased", "value", lease=etcd.lease(3600, keep_alive=False).grant())
            etcd.users.add("root", "secret")
            etcd.users.grant_role("root", "root")
            etcd.users.enable()
        return self.wait_for_voters(0, 1, 2)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    flags = ("--bcrypt-cost=4", "--wal-segment-bytes=4194304", "--unsafe-no-fsync")
    with Cluster(
        tmp_path, flags, make_certificates(tmp_path / "certs"), has_relays=False, has_metrics_ports=True
    ) as cluster:
        yield Site(cluster)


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


def test_a_former_sole_voter_keeps_its_identity_while_it_replays_its_log(site: Site) -> None:
    """Member 0 starts alone, the cluster grows to three, and member 0 is killed.

    Its store still lists one voter until the log is replayed. That must not make it rejoin under a new ID.
    """
    site.launch(0, size=1)
    until(lambda: site.is_ready(0))
    site.stop(0)  # The store now lists one voter, and is not flushed again.
    site.launch(0, size=1)
    until(lambda: site.is_ready(0))
    with site.client(0) as etcd:
        for batch in range(400):
            puts = [{"request_put": {"key": b"old/%d/%d" % (batch, number)}} for number in range(128)]
            etcd.call("/etcdserverpb.KV/Txn", etcdserverpb.TxnRequest(success=puts), etcdserverpb.TxnResponse)
        etcd.delete_prefix("old/")  # Replaying a large deletion takes many turns of the event loop.
    site.launch(1, 2)
    initial_ids = site.populate()
    site.members[0].running.kill()
    site.launch(0)
    assert site.wait_for_voters(0, 1, 2) == initial_ids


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
    until(lambda: read_progress(site.data_dir(0) / "member").get(after_damage["m2"], 0) >= status.raftAppliedIndex)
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
    site.launch(2, flags=(*restore, "--force-new-cluster"))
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
    site.launch(0)
    site.wait_for_reason(0, "no response from m1")
    site.stop(0)
    site.launch(0, flags=("--cluster-witness-timeout=1ms",))
    until(lambda: site.is_ready(0))
    site.launch(1, flags=("--force-new-cluster",))
    site.wait_for_reason(1, "without --force-new-cluster")
    site.stop(0, 1, 2)
    site.launch(1, flags=("--force-new-cluster",))  # The refused flag stays without effect now that no member leads.
    site.wait_for_reason(1, "no response from")
    site.stop(1)
    site.launch(0, 2)
    (site.data_dir(1) / "member" / "dualmode.json").write_text("damaged")
    site.launch(1)
    assert replaced(repaired, site.wait_for_voters(0, 1, 2)) == ["m1"]
