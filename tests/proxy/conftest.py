"""Fixtures of the proxy tests: real etcd members and the proxy as child processes."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.cluster import Cluster
from tests.harness.servers import Certificates, Server, make_certificates, start_etcd


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return make_certificates(tmp_path_factory.mktemp("proxy-certs"))


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@pytest.fixture(scope="module")
def tls_etcd(tmp_path_factory: pytest.TempPathFactory, certificates: Certificates) -> Iterator[Server]:
    with start_etcd(tmp_path_factory.mktemp("tls-etcd"), certificates) as server:
        yield server


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Server]]:
    """Three etcd members, any of which the test may stop."""
    flags = ("--heartbeat-interval=50", "--election-timeout=500")
    with Cluster(tmp_path_factory.mktemp("cluster"), flags, has_relays=False, probe="/health") as cluster:
        cluster.start_new(dict.fromkeys(("m0", "m1", "m2"), "etcd"))
        yield [member.server for member in cluster.members.values()]
