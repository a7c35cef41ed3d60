"""Run the chart through failures and size changes, with no command except starting and stopping its pods.

Clients write and hold leases throughout, over mutual TLS with authentication enabled. Run it in an empty directory:

    unshare --map-root-user --net --mount --pid --fork --kill-child --mount-proc python -m tests.kubernetes

To run the pods in the image from `make image`, be root, omit --map-root-user, and set TEST_IMAGE to the absolute path
of build/image.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import count
from pathlib import Path

from pyrage import x25519

import dualmode
from tests.backups.s3_server import S3Server
from tests.installation.image import image_under_test
from tests.interop.ledger import Ledger
from tests.interop.servers import DUALMODE
from tests.kubernetes.chart import RELEASE
from tests.kubernetes.network import DOMAIN, GATEWAY, PodNetwork
from tests.kubernetes.pods import Node
from tests.kubernetes.release import Release

PEERS = f"{RELEASE}-peers.{DOMAIN}"
MEMBERS = [f"{RELEASE}-{ordinal}" for ordinal in range(3)]
STAGING_PEERS = f"{RELEASE}-peers.staging.svc.cluster.local"
LEASES = 5
LEASE_TTL_SECONDS = 30


def connect(*hosts: str, **options: object) -> dualmode.Client:
    return dualmode.Client(
        *(f"https://{host}:2379" for host in hosts),
        ca_file="certs/ca.pem",
        cert_file="certs/client-root.pem",
        key_file="certs/client-root-key.pem",
        **options,
    )


class Clients:
    """A writer and a holder of leases, which run in the background."""

    def __init__(self) -> None:
        self.ledger = Ledger()
        self.writes = threading.Event()
        self.writes.set()
        self.client = connect(*(f"{name}.{PEERS}" for name in MEMBERS), timeout=10)
        self._leases = [self.client.lease(LEASE_TTL_SECONDS, keep_alive=False).grant().id for _ in range(LEASES)]
        for lease in self._leases:
            self.client.put(f"leased/{lease}", "", lease=lease)
        for work in (self._write, self._renew):
            threading.Thread(target=work, daemon=True).start()

    def _write(self) -> None:
        for number in count():
            self.writes.wait()
            with suppress(dualmode.EtcdError):
                key = f"written/{number}"
                write = self.ledger.begin({key.encode(): b"value"})
                self.ledger.acknowledge(write, self.client.put(key, "value", timeout=3).revision)
            time.sleep(0.05)

    def _renew(self) -> None:
        while True:
            for lease in self._leases:
                with suppress(dualmode.EtcdError):
                    self.client.refresh_lease(lease, timeout=2)
            time.sleep(1)

    def check(self, names: list[str]) -> None:
        """Check that each named member has all acknowledged writes and all leases, and renews them."""
        read_at = self.ledger.now()
        for name in names:
            with connect(f"{name}.{PEERS}", timeout=30) as client:
                self.ledger.check(client.get_prefix("written/"), as_of=read_at)
                assert len(client.get_prefix("leased/")) == LEASES, f"{name} has lost a lease"
                assert client.refresh_lease(self._leases[0]) == LEASE_TTL_SECONDS


class Scenarios:
    """The scenarios, which continue one cluster in the order of `ALL`. Each returns when the cluster may recover."""

    ALL = (
        "deleted_volume",
        "flipped_bit",
        "older_volume",
        "five_members",
        "three_members",
        "new_addresses",
        "copied_namespace",
        "two_deleted_volumes",
        "restore",
    )

    def __init__(self, release: Release, clients: Clients) -> None:
        self._release, self._clients, self._volume = release, clients, release.node.volume_of

    def deleted_volume(self) -> None:
        self._release.stop(MEMBERS[0], number=signal.SIGKILL)
        shutil.rmtree(self._volume(MEMBERS[0]))

    def flipped_bit(self) -> None:
        """The damage is found by the start-up check or by a read, long before the scrub would find it."""
        self._release.stop(MEMBERS[1])
        tables = self._volume(MEMBERS[1]).glob("data/member/**/*")
        file = max((path for path in tables if path.suffix in (".sst", ".blob")), key=lambda path: path.stat().st_size)
        content = bytearray(file.read_bytes())
        content[len(content) // 2] ^= 1
        file.write_bytes(content)

    def older_volume(self) -> None:
        """The whole cluster restarts meanwhile, so that no leader remembers how far the member had come."""
        volume, copy = self._volume(MEMBERS[2]), Path("older-copy")
        self._release.stop(MEMBERS[2])
        shutil.copytree(volume, copy)
        self.recover()
        self._wait_for_writes(50)
        self._release.stop(*MEMBERS)
        shutil.rmtree(volume)
        copy.rename(volume)

    def five_members(self) -> None:
        self._release.upgrade(replicas=5)

    def three_members(self) -> None:
        self._release.upgrade(replicas=3)

    def new_addresses(self) -> None:
        self._release.stop(*MEMBERS, number=signal.SIGKILL)

    def copied_namespace(self) -> None:
        """A release in another namespace, with the same certificates, starts from copies of the live volumes."""
        release, client = self._release, self._clients.client
        members = client.members()
        node = replace(release.node, directory=release.node.directory / "staging")
        for name in MEMBERS:
            release.pods[name].process.send_signal(signal.SIGSTOP)
        for name in MEMBERS:
            shutil.copytree(self._volume(name), node.volume_of(name))
        for name in MEMBERS:
            release.pods[name].process.send_signal(signal.SIGCONT)
        staging = Release(node, "staging")
        staging.wait_until(lambda: staging.is_rolled_out)
        with connect(*(f"{name}.{STAGING_PEERS}" for name in MEMBERS), timeout=30) as copy:
            copy.put("only-in-staging", "")
            client.put("only-in-production", "")
            assert client.members() == members
            release.upgrade(extraArgs=["--snapshot-count=9999"])  # During a rollout, each identity is free in turn.
            self.recover()
            assert client.members() == members
            assert client.get("only-in-staging") is None
            assert copy.get("only-in-production") is None
            assert all(STAGING_PEERS in url for member in copy.members() for url in member.peer_urls)
        staging.stop(*MEMBERS, number=signal.SIGKILL)

    def two_deleted_volumes(self) -> None:
        """Nothing may happen until the operator does what the log says."""
        release, survivor = self._release, MEMBERS[1]
        self._pause_writes()
        release.stop(MEMBERS[0], MEMBERS[2], number=signal.SIGKILL)
        logs = {name: release.node.log_of(name) for name in (MEMBERS[0], MEMBERS[2])}
        offsets = {name: log.stat().st_size for name, log in logs.items()}
        for name in logs:
            shutil.rmtree(self._volume(name))
        release.suspended.clear()
        release.wait_until(
            lambda: all(b"--force-new-cluster" in logs[name].read_bytes()[offsets[name] :] for name in logs)
        )
        until = time.monotonic() + 15
        release.wait_until(lambda: time.monotonic() > until)
        assert not any(release.pods[name].is_ready for name in MEMBERS)
        assert not any(any(self._volume(name).glob("data/member/wal/*.wal")) for name in logs), "a cluster was formed"
        release.pods[survivor].annotations["dualmode/force-new-cluster"] = "true"
        release.pods[survivor].process.terminate()

    def restore(self) -> None:
        self._pause_writes()
        self._release.run_backup_job()
        self._release.stop(*MEMBERS, number=signal.SIGKILL)
        for name in MEMBERS:
            shutil.rmtree(self._volume(name))
        # A client stays with the cluster that it first reached, and a restored cluster is another one.
        self._clients.client = connect(*(f"{name}.{PEERS}" for name in MEMBERS), timeout=10)

    def recover(self, former_id: int | None = None) -> float:
        """Start the stopped pods, wait until all members are healthy voters, and return the seconds that it took.

        The member with `former_id` must be replaced.
        """
        release = self._release
        release.suspended.clear()
        seconds = release.wait_until(lambda: release.is_rolled_out and self._are_all_voters(former_id))
        self._clients.writes.set()
        self._wait_for_writes(10)
        self._clients.check(self._member_names())
        assert "Status: true" in release.execute(MEMBERS[0], "dualmode", "ctl", "auth", "status")
        return seconds

    def _member_names(self) -> list[str]:
        return [name for name in self._release.wanted if "proxy" not in name]

    def _are_all_voters(self, former_id: int | None) -> bool:
        with suppress(dualmode.EtcdError):
            members = self._clients.client.members(timeout=3)
            for former in (member for member in members if member.id == former_id):
                with connect(f"{former.name}.{PEERS}") as client:
                    for _ in client.scan("data/"):
                        pass
                return False
            are_voters = not any(member.is_learner for member in members)
            return are_voters and sorted(member.name for member in members) == self._member_names()
        return False

    def member_id(self, name: str) -> int:
        return next(member.id for member in self._clients.client.members() if member.name == name)

    def _wait_for_writes(self, more: int) -> None:
        wanted = self._clients.ledger.acknowledged + more
        self._release.wait_until(lambda: self._clients.ledger.acknowledged >= wanted)

    def _pause_writes(self) -> None:
        """Stop writing, and wait until every member has all acknowledged writes."""
        self._clients.writes.clear()
        until = time.monotonic() + 3.5  # A write in flight ends within its timeout.
        self._release.wait_until(lambda: time.monotonic() > until)
        self._clients.check(MEMBERS)


def install(directory: Path) -> Release:
    """Create the network, an S3 server and the Secrets, and install the chart as the manual does."""
    node = Node(directory, PodNetwork(directory), image_under_test())
    hosts = f"*.{PEERS},{PEERS},{RELEASE}.{DOMAIN},{RELEASE}-proxy.{DOMAIN},*.{STAGING_PEERS},{STAGING_PEERS}"
    subprocess.run([*DUALMODE, "certs", "create", "--hosts", hosts], check=True, capture_output=True)
    node.secrets["etcd-tls"] = {file.name: file.read_bytes() for file in Path("certs").glob("*.pem")}
    s3 = S3Server(directory / "s3", GATEWAY)
    s3.start()
    node.secrets["s3"] = {name: value.encode() for name, value in s3.environment.items()}
    identity = x25519.Identity.generate()
    node.secrets["identity"] = {"identity.txt": str(identity).encode()}
    return Release(
        node,
        backup={"location": s3.url, "credentialsSecretName": "s3", "encryptFor": str(identity.to_public())},
        restore={"enabled": True, "identitySecretName": "identity"},
        proxy={"enabled": True, "replicas": 1},
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=100, help="the size of the store (default 100)")
    parser.add_argument("scenarios", nargs="*", default=Scenarios.ALL, help=", ".join(Scenarios.ALL))
    arguments = parser.parse_args()
    release = install(Path.cwd())
    print(f"cold start: {release.wait_until(lambda: release.is_rolled_out):.0f} s", flush=True)
    release.execute(MEMBERS[0], "dualmode", "ctl", "user", "add", "root", "--no-password")
    with connect(f"{RELEASE}-proxy.{DOMAIN}") as client:
        release.wait_until(lambda: _succeeds(lambda: client.put("through-the-proxy", "")))
    release.execute(MEMBERS[0], "dualmode", "ctl", "auth", "enable")
    clients = Clients()
    for batch in range(arguments.megabytes):
        clients.client.transact([], [dualmode.Put(f"data/{batch}/{n}", os.urandom(10_000)) for n in range(100)])
    scenarios = Scenarios(release, clients)
    replaced = {"deleted_volume": MEMBERS[0], "flipped_bit": MEMBERS[1], "older_volume": MEMBERS[2]}
    for name in arguments.scenarios:
        former_id = scenarios.member_id(replaced[name]) if name in replaced else None
        getattr(scenarios, name)()
        seconds = scenarios.recover(former_id)
        print(
            f"{name}: recovered in {seconds:.0f} s, with all {clients.ledger.acknowledged} writes and {LEASES} leases",
            flush=True,
        )


def _succeeds(call: Callable[[], object]) -> bool:
    with suppress(dualmode.EtcdError):
        call()
        return True
    return False


if __name__ == "__main__":
    main()
