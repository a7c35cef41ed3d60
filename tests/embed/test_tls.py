"""An embedded member with certificate files serves TLS, and TLS options without an effect are refused."""

from __future__ import annotations

from pathlib import Path

import pytest

import dualmode
from tests.harness.servers import Certificates, make_certificates


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return make_certificates(tmp_path_factory.mktemp("certificates"))


@pytest.mark.slow
def test_a_member_with_tls_files_requires_a_client_certificate(certificates: Certificates) -> None:
    files = {"cert_file": certificates.server_certificate, "key_file": certificates.server_key}
    with dualmode.Member(**files, trusted_ca_file=certificates.authority, client_cert_auth=True) as member:
        assert member.url.startswith("https://")
        address = member.url.partition("://")[2]
        for rejected in (
            dualmode.Client(address, timeout=2),
            dualmode.Client(address, timeout=2, ca_file=certificates.authority),
        ):
            with rejected, pytest.raises(dualmode.EtcdError):
                rejected.put("a", "b")
        with member.client() as etcd:  # the client uses the member's TLS files
            etcd.put("a", "b")
            assert etcd.count("") == 1


@pytest.mark.slow
def test_a_cluster_with_auto_tls_uses_https_and_writes_its_ca_file_once() -> None:
    cluster = dualmode.Cluster(2, auto_tls=True, peer_auto_tls=True)
    with pytest.raises(RuntimeError, match="start the cluster first"):
        cluster.client()
    with cluster, cluster.client() as etcd:
        assert {url.partition(":")[0] for url in cluster.endpoints} == {"https"}
        assert {url.partition(":")[0] for member in etcd.members() for url in member.peer_urls} == {"https"}
        etcd.put("a", "b")
        ca_file = cluster._client_files()["ca_file"]
        written = ca_file.stat().st_ino, ca_file.stat().st_mtime_ns
        with cluster.client() as other:
            assert other.count("") == 1
        # Another thread may be reading the file, so it must not be rewritten.
        assert (ca_file.stat().st_ino, ca_file.stat().st_mtime_ns) == written


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"client_cert_auth": True}, "client_cert_auth needs TLS"),
        ({"trusted_ca_file": "ca.pem"}, "trusted_ca_file needs TLS"),
        ({"peer_client_cert_auth": True}, "peer_client_cert_auth needs TLS"),
        ({"cert_file": "a.pem", "listen_client_urls": "http://127.0.0.1:1"}, "has no URL with https"),
        ({"peer_auto_tls": True, "listen_peer_urls": ["http://127.0.0.1:1"]}, "has no URL with https"),
    ],
)
def test_tls_options_without_effect_are_refused(options, message: str) -> None:
    with pytest.raises(dualmode.StartError, match=message):
        dualmode.Member(**options)


def test_a_cluster_refuses_options_that_it_sets_itself(tmp_path: Path) -> None:
    with pytest.raises(TypeError, match="itself: data_dir, initial_cluster"):
        dualmode.Cluster(initial_cluster="a=http://127.0.0.1:1", data_dir=tmp_path)
    with pytest.raises(TypeError, match="itself: listen_client_urls"):  # all three on one port
        dualmode.Cluster(listen_client_urls="http://127.0.0.1:0")
