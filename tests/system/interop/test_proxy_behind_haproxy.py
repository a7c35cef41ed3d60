"""A proxy behind HAProxy, which spreads its connections over three members and a learner, with mutual TLS."""

from __future__ import annotations

import base64
import shutil
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

from tests.harness.cluster import Cluster
from tests.harness.processes import ServerProcess, free_port, is_http_ok
from tests.harness.servers import DUALMODE, Server, make_certificates
from tests.harness.waiting import eventually

HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
#: The time within which health_checks.py says that calls recover, plus an allowance for a busy machine.
RECOVERY_SECONDS = 5 + 5
IDLE_SECONDS = 3

pytestmark = [pytest.mark.slow, pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed")]


class Site:
    """The cluster `old`, the single member `new`, HAProxy in front of both, and `grpc-proxy start` in front of that."""

    def __init__(self, directory, stack):
        tls = make_certificates(directory / "certs").without_user()
        self.clusters = {}
        for name, members in (("old", ("a", "b", "c")), ("new", ("n",))):
            (directory / name).mkdir()
            cluster = self.clusters[name] = stack.enter_context(Cluster(directory / name, (), tls, has_relays=False))
            cluster.start_new(dict.fromkeys(members, "dualmode"))
        old = self.clusters["old"]
        old.add("learner", "dualmode", learner=True)
        members = old.members | self.clusters["new"].members
        port, self._admin_port = free_port(), free_port()
        (directory / "haproxy.cfg").write_text(
            f"global\n  maxconn 500\n  stats socket ipv4@127.0.0.1:{self._admin_port} level admin\n"
            f"listen etcd\n  mode tcp\n  bind 127.0.0.1:{port}\n  balance roundrobin\n  timeout connect 5s\n"
            f"  timeout client {IDLE_SECONDS}s\n  timeout server {IDLE_SECONDS}s\n"
            + "".join(f"  server {name} {one.target}{' disabled' * (name == 'n')}\n" for name, one in members.items())
        )
        context = tls.client_context()
        command = [HAPROXY, "-db", "-f", str(directory / "haproxy.cfg")]
        balancer = ServerProcess(
            "haproxy", command, directory, lambda: is_http_ok("127.0.0.1", port, "/version", context)
        )
        stack.callback(balancer.kill)
        balancer.start()
        own = free_port()
        command = [
            *(*DUALMODE, "grpc-proxy", "start", f"--endpoints=https://127.0.0.1:{port}"),
            *(
                f"--listen-addr=127.0.0.1:{own}",
                "--proxy-dial-timeout=10000",
                "--follow-any-cluster",  # `new` is empty, so its revision is lower.
                *tls.client_flags(),
                *tls.server_flags()[:3],
            ),
        ]
        process = ServerProcess(
            "proxy", command, directory, lambda: is_http_ok("127.0.0.1", own, "/proxy/health", context)
        )
        self.proxy = Server("proxy", f"https://127.0.0.1:{own}", directory, process, tls)
        stack.callback(self.proxy.kill)
        self.proxy.start()
        self._http, self._clients = old.http, [old.connect(self.proxy) for _ in range(3)]
        self.ids = {
            name: cluster.connect(next(iter(cluster.members.values()))).Status().header.cluster_id
            for name, cluster in self.clusters.items()
        }

    def admin(self, *commands):
        """Run commands of HAProxy's runtime interface."""
        with socket.create_connection(("127.0.0.1", self._admin_port), 10) as sock:
            sock.sendall(";".join(commands).encode() + b"\n")
            while sock.recv(4096):
                pass

    def end_connections(self):
        """End every connection to the old cluster, as a limit on their age does."""
        self.admin(*(f"shutdown sessions server etcd/{name}" for name in self.clusters["old"].members))

    def put(self, number):
        """Make a small or large put over gRPC or JSON, and return the cluster that acknowledges it, or the error."""
        key, value = b"k%d" % number, bytes(10 if number % 2 else 900_000)
        if number % 4 < 3 and number % 8:
            try:
                cluster_id = self._clients[number % 3].Put(key=key, value=value).header.cluster_id
            except grpc.RpcError as error:
                return error.details()
        else:
            body = {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}
            response = self._http.post(f"{self.proxy.url}/v3/kv/put", json=body)
            if response.status_code != 200:
                return response.text
            cluster_id = int(response.json()["header"]["cluster_id"])
        return next(name for name, known in self.ids.items() if known == cluster_id)

    def puts(self):
        """Return the outcomes of concurrent puts of every kind."""
        with ThreadPoolExecutor(16) as pool:
            return set(pool.map(self.put, range(16)))


@pytest.mark.full
def test_writes_reach_only_voting_members_of_the_cluster_that_the_proxy_serves(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        for _ in range(3):
            assert site.puts() == {"old"}, "round-robin"

        time.sleep(IDLE_SECONDS + 1)
        assert site.puts() == {"old"}, "after the idle timeout"

        for _ in range(4):  # the rotation reaches the learner too
            site.end_connections()
            eventually(lambda: site.put(1) == "old", "recovery from the age limit", RECOVERY_SECONDS)
            assert site.puts() == {"old"}

        site.admin("enable server etcd/n", *(f"disable server etcd/{name}" for name in site.clusters["old"].members))
        eventually(lambda: "new" in site.puts(), "the switch", RECOVERY_SECONDS)
        old = site.clusters["old"]
        revision, _ = old.wait_until_equal()
        for _ in range(3):
            assert site.puts() == {"new"}
        assert old.wait_until_equal()[0] == revision
