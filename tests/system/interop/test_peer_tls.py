"""Peer TLS between dualmode and etcd members: a shared CA, allowed names and self-signed certificates."""

import ssl
from pathlib import Path

import httpx
import pytest

from tests.harness.cluster import Cluster
from tests.harness.servers import Certificates, make_certificates
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop


def assert_replicates(cluster: Cluster) -> None:
    cluster.wait_for_leader()
    for name in cluster.members:
        cluster.ctl("put", "by", name, via=name)
    cluster.wait_until_equal()


def test_a_mixed_cluster_replicates_with_certificates_from_one_ca(tmp_path: Path) -> None:
    flags = (*make_certificates(tmp_path / "certs").peer_flags(), "--peer-cert-allowed-cn=member")
    with Cluster(tmp_path, flags, is_peer_tls=True) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": "etcd"})
        assert_replicates(cluster)
        for leader in ("e1", "d1"):
            cluster.move_leader(leader)
            assert_replicates(cluster)


@pytest.mark.full
def test_a_mixed_cluster_replicates_with_self_signed_certificates(tmp_path: Path) -> None:
    with Cluster(tmp_path, ("--peer-auto-tls",), is_peer_tls=True) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": "etcd"})
        assert_replicates(cluster)


@pytest.mark.full
@pytest.mark.parametrize(
    ("rule", "refusal"),
    [
        ("--peer-cert-allowed-cn=somebody", "the client's common name 'member' is not allowed"),
        ("--peer-cert-allowed-hostname=other.example", "has none of the allowed hostnames"),
    ],
)
def test_a_peer_with_a_disallowed_name_is_rejected(tmp_path: Path, rule: str, refusal: str) -> None:
    """The third member rejects peers with that name. It still connects to them, so it learns of the leader."""
    certificates = make_certificates(tmp_path / "certs")
    with Cluster(tmp_path, (*certificates.peer_flags(),), is_peer_tls=True) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode"})
        cluster.wait_for_leader()
        member = cluster.add("d3", "dualmode", flags=(rule, "--log-level=debug"), wait=False)
        eventually(lambda: refusal in member.running.log_since_launch(), "the refusal is logged")
        eventually(lambda: "ready to serve" in member.running.log_since_launch(), "the member serves")
        assert request_as_peer(cluster.members["d1"].peer_url, certificates).status_code == 200
        refused = request_as_peer(member.peer_url, certificates)
        assert (refused.status_code, refusal in refused.text) == (412, True)


def request_as_peer(url: str, certificates: Certificates) -> httpx.Response:
    """Send a peer request with this certificate."""
    context = ssl.create_default_context(cafile=str(certificates.authority))
    context.load_cert_chain(certificates.peer_certificate, certificates.peer_key)
    return httpx.get(f"{url}/version", verify=context)
