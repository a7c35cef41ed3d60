"""An embedded cluster, with stopped, restarted and partitioned members."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest
import trustme

import dualmode
from tests.client.authentication import enable_authentication

pytestmark = pytest.mark.slow


@pytest.mark.full
@pytest.mark.parametrize("options", [{}, {"auto_tls": True}], ids=["plain", "tls"])
def test_leader_lookup_and_restart_work_with_authentication_enabled(options: Any) -> None:
    with dualmode.Cluster(**options) as cluster:
        with cluster.client() as etcd:
            enable_authentication(etcd, "x")
        lost = cluster.leader
        lost.kill()
        assert cluster.leader is not lost
        assert lost not in cluster.followers
        assert len(cluster.followers) == 1
        cluster.start()
        assert len(cluster.followers) == 2


@pytest.mark.full
def test_leader_lookup_works_with_a_certificate_for_an_unknown_user(tmp_path: Path) -> None:
    ca = trustme.CA()
    issued = ca.issue_cert("etcd.example.org", common_name="stranger")
    issued.private_key_pem.write_to_path(tmp_path / "key.pem")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    ca.cert_pem.write_to_path(tmp_path / "ca.pem")
    files = {"cert_file": tmp_path / "server.pem", "key_file": tmp_path / "key.pem"}
    with dualmode.Cluster(**files, trusted_ca_file=tmp_path / "ca.pem", client_cert_auth=True) as cluster:
        with cluster.client(server_name="etcd.example.org") as etcd:
            enable_authentication(etcd, "x")
        lost = cluster.leader
        lost.kill()
        assert cluster.leader is not lost
        cluster.start()
        assert len(cluster.followers) == 2


def test_start_does_not_wait_for_isolated_or_frozen_members() -> None:
    with dualmode.Cluster() as cluster:
        leader = cluster.leader
        isolated, other = cluster.followers
        cluster.isolate(isolated)
        other.kill()
        cluster.start()
        with leader.client() as etcd:
            etcd.put("a", "b")
        other.freeze()
        with pytest.raises(
            dualmode.StartError, match=r"no quorum: m. is (frozen, m. is isolated|isolated, m. is frozen)"
        ):
            cluster.start()
        cluster.heal()
        cluster.start()
        other.start()  # equivalent to thaw()
        with other.client() as etcd:
            assert etcd.count("a") == 1


def test_leader_lookup_times_out_without_quorum() -> None:
    with dualmode.Cluster() as cluster:
        for follower in cluster.followers:
            follower.kill()
        with pytest.raises(TimeoutError, match=r"no leader was elected .*: m. is not running, m. is not running"):
            _ = cluster.leader


@pytest.mark.full
def test_a_start_without_quorum_names_the_missing_members() -> None:
    with dualmode.Cluster() as cluster:
        for member in cluster.members:
            member.kill()
        with pytest.raises(dualmode.StartError, match=r"was not ready within .*: m2 is not running, m3 is not running"):
            cluster.members[0].start()
        cluster.start()
        cluster.isolate(lost := cluster.followers[0])
        lost.kill()
        with pytest.raises(dualmode.StartError, match=r"was not ready within .*: it is isolated"):
            lost.start()


def test_a_cluster_reports_why_a_member_did_not_start() -> None:
    with dualmode.Cluster(2) as cluster:
        for member in cluster.members:
            member.kill()
        cluster.members[1]._plan.options["quota_backend_bytes"] = "much"
        with pytest.raises(dualmode.StartError, match=r"'m2' did not start:[^$]*--quota-backend-bytes"):
            cluster.start()


def test_isolating_a_member_of_another_cluster_is_refused() -> None:
    cluster, outsider = dualmode.Cluster(1), dualmode.Member(name="m1")
    with pytest.raises(ValueError, match=r"'m1' .* is not a member of <dualmode"):
        cluster.isolate(outsider)
    cluster.close()
    outsider.close()


@pytest.mark.slow
@pytest.mark.parametrize("stop", [dualmode.Member.kill, dualmode.Member.stop])
def test_the_peer_url_of_a_stopped_member_refuses_connections_until_it_starts(stop) -> None:
    """The refusal is how the other members tell a crash from a freeze, and elect without waiting for the timeout."""
    with dualmode.Cluster(3) as cluster, cluster.client() as etcd:
        leader = cluster.leader
        (url,) = next(one.peer_urls for one in etcd.members() if one.name == leader.name)
        address = "127.0.0.1", int(url.rpartition(":")[2])
        stop(leader)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address, 30)
        assert cluster.leader is not leader
        cluster.start()
        socket.create_connection(address, 30).close()
        with leader.client() as restarted:
            assert len(restarted.members()) == 3
