"""The reference deployment, driven by real etcdctl: three members, mutual TLS, authentication, limits and a proxy."""

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.harness.processes import environment
from tests.harness.servers import DUALMODE, ETCDCTL, Certificates, start_proxy

TIMEOUT_SECONDS = 60


@dataclass
class Deployment:
    cluster: dualmode.Cluster
    certs: Path
    proxy_url: str = ""

    def run(self, url, *words, user="app:secret", program=(ETCDCTL,)):
        tls = [f"--cacert={self.certs}/ca.pem", f"--cert={self.certs}/proxy.pem", f"--key={self.certs}/proxy-key.pem"]
        timeouts = [f"--dial-timeout={TIMEOUT_SECONDS}s", f"--command-timeout={TIMEOUT_SECONDS}s"]
        command = [*program, f"--endpoints={url}", *tls, *timeouts, f"--user={user}", *words]
        return subprocess.run(command, capture_output=True, text=True, env=environment(), timeout=2 * TIMEOUT_SECONDS)

    def output(self, url, *words, **options):
        result = self.run(url, *words, **options)
        assert result.returncode == 0, result.stderr
        return result.stdout


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    directory = tmp_path_factory.mktemp("deployment")
    certs = directory / "certs"
    subprocess.run([*DUALMODE, "certs", "create", f"--dir={certs}"], check=True, capture_output=True)
    names = ("ca", "server", "server-key", "client-root", "client-root-key", "peer", "peer-key", "proxy", "proxy-key")
    tls = Certificates(*(certs / f"{name}.pem" for name in names))
    with dualmode.Cluster(
        cert_file=tls.server_certificate,
        key_file=tls.server_key,
        client_cert_file=tls.client_certificate,
        client_key_file=tls.client_key,
        trusted_ca_file=tls.authority,
        client_cert_auth=True,
        peer_cert_file=tls.peer_certificate,
        peer_key_file=tls.peer_key,
        peer_trusted_ca_file=tls.authority,
        peer_client_cert_auth=True,
        bcrypt_cost=4,
        max_requests_per_second=1000,
        max_prefix_keys={"app/limited/": 1},
    ) as cluster:
        deployed = Deployment(cluster, certs)
        for line in (
            "user add root:root",
            "user grant-role root root",
            "user add app:secret",
            "role add app",
            "role grant-permission app --prefix readwrite app/",
            "user grant-role app app",
            "auth enable",
        ):
            deployed.output(cluster.endpoints[0], *line.split(), user="")
        flags = (f"--cacert={tls.authority}", f"--cert={tls.nameless}", f"--key={tls.nameless_key}")
        endpoints = ",".join(cluster.endpoints)
        with start_proxy(directory, endpoints, tls, flags=(*flags, "--max-requests-per-second=1000")) as proxy:
            deployed.proxy_url = proxy.url
            yield deployed


def test_a_write_through_the_proxy_is_read_from_every_member(deployment):
    assert deployment.output(deployment.proxy_url, "put", "app/a", "1") == "OK\n"
    for url in deployment.cluster.endpoints:
        assert deployment.output(url, "get", "app/a") == "app/a\n1\n"


def test_a_lease_is_renewed_at_a_follower_and_revoked_through_the_proxy(deployment):
    follower = deployment.cluster.followers[0].url
    lease = deployment.output(follower, "lease", "grant", "600").split()[1]
    deployment.output(follower, "put", "app/leased", "1", f"--lease={lease}")
    assert "TTL(600)" in deployment.output(follower, "lease", "keep-alive", "--once", lease)
    deployment.output(deployment.proxy_url, "lease", "revoke", lease)
    assert deployment.output(follower, "get", "app/leased") == ""


def test_permissions_and_quotas_apply_through_the_proxy(deployment):
    """The user may write only under app/, and the prefix app/limited/ has a quota of one key."""
    assert "permission denied" in deployment.run(deployment.proxy_url, "put", "other", "1").stderr
    deployment.output(deployment.proxy_url, "put", "app/limited/1", "1")
    assert "--max-prefix-keys" in deployment.run(deployment.proxy_url, "put", "app/limited/2", "1").stderr


def test_ctl_runs_a_command_under_a_lock(deployment):
    command = ["lock", "app/lock", "--", sys.executable, "-c", "print('held')"]
    assert deployment.output(deployment.proxy_url, *command, program=(*DUALMODE, "ctl")) == "held\n"


def test_a_snapshot_restores_to_a_member_with_the_same_keys(deployment, tmp_path):
    url, snapshot = deployment.cluster.endpoints[0], tmp_path / "snapshot.db"
    deployment.output(url, "put", "app/saved", "1")
    deployment.output(url, "snapshot", "save", snapshot, user="root:root")
    subprocess.run([*DUALMODE, "snapshot", "restore", snapshot, f"--data-dir={tmp_path}/restored"], check=True)
    with (
        dualmode.Member(data_dir=tmp_path / "restored") as member,
        member.client(user="app", password="secret") as etcd,
    ):
        assert etcd.get("app/saved").text == "1"


@pytest.mark.parametrize("failure", ["kill", pytest.param("isolate", marks=pytest.mark.slow)])
def test_data_survives_the_loss_of_the_leader(deployment, failure):
    cluster, key = deployment.cluster, f"app/{failure}"
    deployment.output(deployment.proxy_url, "put", key, "before")
    old_leader = cluster.leader
    if failure == "kill":
        old_leader.kill()
    else:
        cluster.isolate(old_leader)
    wait_until(lambda: cluster.leader is not old_leader, TIMEOUT_SECONDS, "no new leader")
    changed = json.loads(deployment.output(cluster.leader.url, "put", key, "after", "--prev-kv", "-w", "json"))
    assert changed["prev_kv"]["version"] == 1
    cluster.heal()
    cluster.start()
    for url in (old_leader.url, deployment.proxy_url):
        wait_until(lambda: deployment.output(url, "get", key) == f"{key}\nafter\n", TIMEOUT_SECONDS, url)  # noqa: B023
