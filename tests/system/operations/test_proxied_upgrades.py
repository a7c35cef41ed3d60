"""A cluster with mutual TLS and authentication is upgraded and rolled back under writes, with a proxy and backups."""

import secrets
import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

import pytest

from dualmode.backups.locations.directory import Directory
from dualmode.backups.restoring.past import Past
from tests.campaigns.comparison.programs import oracle
from tests.harness.backup_job import wait_for_revision
from tests.harness.cluster import ROOT_PASSWORD, TIMEOUT_SECONDS, Cluster
from tests.harness.grpc_client import Client
from tests.harness.servers import DUALMODE, make_certificates, make_proxy, start_member
from tests.harness.writer import PAIRS_AND_NEW_KEYS, PREFIX, PREFIX_END, ConcurrentWriters, check_server
from tests.releases import LAST_RELEASE, missing_commits

pytestmark = [
    pytest.mark.interop,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.skipif(bool(missing_commits([LAST_RELEASE])), reason="needs the git history"),
]
NAMES = ("m1", "m2", "m3")
PAUSE_SECONDS = 0.01


@pytest.fixture
def programs(tmp_path):
    """The commands of the last release and of this checkout."""
    return oracle(LAST_RELEASE, tmp_path).command, DUALMODE


@contextmanager
def continuous_backup(cluster, program, location):
    """Run the backup job of `program`, and check that one chain has every write of the block."""
    flags = f"--endpoints={cluster.endpoints()}", f"--user={cluster.user}", *cluster.tls.client_flags()
    command = [*program, "backup", "take", location, "--continuous", "--upload-every=200ms", *flags]

    def revision():
        client = cluster.connect(cluster.members[NAMES[0]]).log_in("root", ROOT_PASSWORD)
        return client.Put(key=b"backed up").header.revision

    with subprocess.Popen(command) as job:
        try:
            wait_for_revision(location, first := revision())
            yield
            wait_for_revision(location, last := revision())
        finally:
            job.kill()
    assert any(chain.start <= first and last <= chain.reach for chain in Past(Directory(location), None).chains)


def restored_keys(program, location):
    """Return the writers' keys after `program` has checked and restored the newest state in `location`."""
    directory = Path(mkdtemp(dir=location.parent))
    for words in (("check", "--read-all"), ("restore", f"--data-dir={directory}/default.etcd")):
        subprocess.run([*program, "backup", *words, location], check=True, timeout=120)
    with start_member((*program, "member"), "default", directory) as member, Client(member.target) as client:
        return client.log_in("root", ROOT_PASSWORD).Range(key=PREFIX, range_end=PREFIX_END).kvs


def replace_members(cluster, program, proxy, writers):
    """Restart each member with `program`, and check that a watch at the proxy has every revision in between."""
    client = cluster.connect(proxy).log_in("root", ROOT_PASSWORD)
    first = client.Range(key=PREFIX).header.revision + 1
    request = {"create_request": {"key": PREFIX, "range_end": PREFIX_END, "start_revision": first}}
    watch = client.stream("etcdserverpb.Watch/Watch", request, timeout_seconds=600)
    assert next(watch).created
    with writers.running([proxy.target], TIMEOUT_SECONDS, PAUSE_SECONDS, cluster.tls, client.token):
        for name in NAMES:
            cluster.stop(name)
            writers.wait_for(20)
            cluster.members[name].program = (*program, "member")
            cluster.restart(name)
            writers.wait_for(20)
    last, revisions = client.Range(key=PREFIX).header.revision, []
    while last not in revisions:
        response = next(watch)
        assert not response.canceled
        revisions += dict.fromkeys(event.kv.mod_revision for event in response.events)
    watch.cancel()
    assert revisions == list(range(first, last + 1))


def test_no_write_or_event_is_lost(tmp_path, programs):
    previous, current = programs
    tls, key, location = make_certificates(tmp_path / "certs"), tmp_path / "jwt.key", tmp_path / "backups"
    key.write_text(secrets.token_hex())
    flags = (f"--auth-token=jwt,priv-key={key},sign-method=HS256,ttl=1h",)
    writers = ConcurrentWriters(PAIRS_AND_NEW_KEYS, 1)
    with Cluster(tmp_path, flags, tls, has_relays=False, has_metrics_ports=True, probe="/readyz") as cluster:
        cluster.start_new(dict.fromkeys(NAMES, (*previous, "member")))
        cluster.enable_authentication()
        # The manual replaces the members first, so each release's proxy and backup job also meet the other release.
        for before, after in ((previous, current), (current, previous)):
            upstream_flags = tuple(tls.without_user().client_flags())
            with (
                continuous_backup(cluster, before, location),
                make_proxy(tmp_path, cluster.endpoints(), tls, flags=upstream_flags, program=before) as proxy,
            ):
                proxy.start()
                replace_members(cluster, after, proxy, writers)
            cluster.wait_until_equal()
            for member in cluster.members.values():
                keys = check_server(writers.ledger, cluster.connect(member).log_in("root", ROOT_PASSWORD))
            assert restored_keys(after, location) == keys
        with continuous_backup(cluster, previous, location):
            client = cluster.connect(cluster.members[NAMES[0]]).log_in("root", ROOT_PASSWORD)
            client.Put(key=PREFIX + b"after the rollback")
        assert restored_keys(current, location) == client.Range(key=PREFIX, range_end=PREFIX_END).kvs
    # A restart may fail the write that is in flight, but the cluster keeps serving.
    assert writers.errors.total() <= writers.ledger.acknowledged // 20, writers.errors
