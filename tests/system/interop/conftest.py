"""Servers for the interoperability tests, started on first use and shared by the tests of one worker.

`INTEROP_TARGET` selects the server under test; see `server_under_test.py`.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import dualmode
from tests.harness.failure_logs import pytest_runtest_makereport  # noqa: F401
from tests.harness.grpc_client import connect
from tests.harness.servers import (
    ETCDCTL,
    Server,
)
from tests.system.interop.ctl import CtlRunner, InProcessRunner, ServerGroup, server_group_of
from tests.system.interop.server_pool import ServerPool, open_pair
from tests.system.interop.shell import Shell
from tests.tiers import full_except


@pytest.fixture(scope="session")
def server_pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerPool]:
    with contextlib.ExitStack() as stack:
        yield ServerPool(lambda name: tmp_path_factory.mktemp(name), stack)


@pytest.fixture(scope="session")
def dualmode_ctl(server_pool: ServerPool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[CtlRunner]:
    """`dualmode ctl`, installed under the name etcdctl and connected to an etcd."""
    program = tmp_path_factory.mktemp("program") / "etcdctl"
    program.write_text(f"#!{sys.executable}\nfrom dualmode.main import console\nconsole()\n")
    program.chmod(0o755)
    server = server_pool.etcd(purpose="ctl")
    with contextlib.closing(connect(server)) as client:
        yield InProcessRunner(program, server, client, "ctl")


@pytest.fixture(scope="session", params=full_except(["etcdctl-3.5", "tls-and-proxy", "etcdctl-3.4"], "etcdctl-3.5"))
def shared_server_group(request: pytest.FixtureRequest, server_pool: ServerPool) -> Iterator[ServerGroup]:
    if request.param == "etcdctl-3.4":
        with open_pair(server_pool, request.param) as pair:
            yield pair
        return
    if request.param == "tls-and-proxy":
        servers = {"with_tls": server_pool.tested(tls=True), "proxy": server_pool.proxy()}
        group = server_group_of(ETCDCTL, etcd=server_pool.etcd(), **servers)
        yield group
    else:
        group = server_group_of(ETCDCTL, etcd=server_pool.etcd(), tested=server_pool.tested())
        yield ServerGroup(*group.runners, request.getfixturevalue("dualmode_ctl"))
    group.close()


@pytest.fixture
def server_group(shared_server_group: ServerGroup) -> ServerGroup:
    """Empty servers to compare, of which the first is etcd."""
    shared_server_group.reset()
    return shared_server_group


@pytest.fixture
def tested(server_pool: ServerPool) -> Server:
    """The server under test, without TLS."""
    return server_pool.tested()


@pytest.fixture(scope="module")
def member() -> Iterator[dualmode.Member]:
    """A dualmode member for tests that do not compare with etcd."""
    with dualmode.Member() as member:
        yield member


@pytest.fixture
def shell(member: dualmode.Member, tmp_path: Path) -> Iterator[Shell]:
    """A shell whose etcdctl connects to `member`, with all keys deleted."""
    with member.client() as etcd:
        etcd.delete_prefix("")
    with Shell(tmp_path, member.url) as shell:
        yield shell
