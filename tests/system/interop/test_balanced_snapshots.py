"""Behind a load balancer that routes each call, a snapshot that is reported as saved has every acknowledged write."""

import shutil
import socket
import subprocess

import pytest

import dualmode
from dualmode.main import main
from tests.harness.processes import free_port
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("haproxy"), reason="needs haproxy")]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_a_member_that_is_cut_off_supplies_no_snapshot(tmp_path):
    """The balancer sends the request for the snapshot to that member, and all other calls to the leader."""
    port, config, file = free_port(), tmp_path / "haproxy.cfg", tmp_path / "snapshot.db"
    with dualmode.Cluster(3) as cluster:
        leader, cut = cluster.leader, cluster.followers[0]
        config.write_text(
            f"listen members\n bind 127.0.0.1:{port} proto h2\n mode http\n"
            " timeout connect 1m\n timeout client 1m\n timeout server 1m\n"
            " acl is_snapshot path_end /Snapshot\n"
            " use-server cut if is_snapshot\n"
            f" server leader {leader.host}:{leader.port} proto h2\n"
            f" server cut {cut.host}:{cut.port} proto h2 weight 0\n"
        )
        with subprocess.Popen(["haproxy", "-db", "-f", config]) as haproxy:
            try:
                eventually(lambda: is_listening(port), "HAProxy listens")
                cluster.isolate(cut)
                with leader.client() as etcd:
                    etcd.users.add_role("acknowledged")  # This write does not raise the revision.
                url = f"http://127.0.0.1:{port}"
                with dualmode.Client(url, timeout=2) as etcd, pytest.raises(dualmode.EtcdError):
                    etcd.snapshot(file)
                assert main(["ctl", "snapshot", "save", str(file), f"--endpoints={url}", "--command-timeout=2s"], {})
                assert not file.exists()

                cluster.heal()
                with dualmode.Client(url, timeout=60) as etcd:
                    etcd.snapshot(file)
                assert b"acknowledged" in file.read_bytes()
            finally:
                haproxy.kill()
