"""Servers shared by all client tests: a real etcd, with and without TLS, and a dualmode member."""

from collections.abc import Iterator

import pytest

import dualmode
from tests.harness.servers import Certificates, Server, make_certificates, start_etcd


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return make_certificates(tmp_path_factory.mktemp("client-certs"))


@pytest.fixture(scope="session")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_etcd(tmp_path_factory.mktemp("etcd")) as server:
        yield server


@pytest.fixture(scope="session")
def tls_etcd(tmp_path_factory: pytest.TempPathFactory, certificates: Certificates) -> Iterator[Server]:
    with start_etcd(tmp_path_factory.mktemp("tls-etcd"), certificates) as server:
        yield server


@pytest.fixture(scope="session")
def shared_member() -> Iterator[dualmode.Member]:
    with dualmode.Member() as member:
        yield member


@pytest.fixture(params=["dualmode", "etcd"])
def url(request: pytest.FixtureRequest) -> str:
    """The client URL of each kind of server in turn."""
    return str(request.getfixturevalue("shared_member" if request.param == "dualmode" else "etcd").url)
