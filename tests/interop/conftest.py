"""Servers for the interoperability tests, started on first use and shared by the tests of one worker.

`INTEROP_TARGET` selects the server under test; see `server_under_test.py`.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import TypeVar, cast

import pytest

import dualmode
from tests.interop.ctl import InProcess, ServerGroup, Side, server_group_of
from tests.interop.failure_logs import pytest_runtest_makereport  # noqa: F401
from tests.interop.grpc_client import connect
from tests.interop.server_under_test import start_server_under_test
from tests.interop.servers import (
    DEBIAN_ETCDCTL,
    ETCDCTL,
    Certificates,
    Server,
    make_certificates,
    start_etcd,
    start_proxy,
)
from tests.interop.shell import Shell

#: All compared members have the same name, because etcdctl prints it.
NAME = "one"


Made = TypeVar("Made")


def _once(make: Callable[..., Made]) -> Callable[..., Made]:
    """Cache results like `functools.cache`, and failures too, so that only one test waits for a broken server."""

    @cache
    def attempt(*arguments: object, **named: object) -> tuple[Made | None, Exception | None]:
        try:
            return make(*arguments, **named), None
        except Exception as failure:
            return None, failure

    def made_or_raise(*arguments: object, **named: object) -> Made:
        made, failure = attempt(*arguments, **named)
        if failure is not None:
            raise failure
        return cast(Made, made)

    return made_or_raise


class ServerPool:
    """Servers that are started on demand. `stack` stops them when the session ends."""

    def __init__(self, directory: Callable[[str], Path], stack: contextlib.ExitStack) -> None:
        self._directory = directory
        self._stack = stack
        self.etcd = _once(self._start_etcd)
        self.tested = _once(self._start_server_under_test)
        self.proxy = _once(self._start_proxy)
        self.certificates = _once(self._make_certificates)

    def _make_certificates(self) -> Certificates:
        return make_certificates(self._directory("certificates"))

    def _start_etcd(self, tls: bool = False, purpose: str = "") -> Server:
        """Start an etcd. Each `purpose` gets a separate one, with its own store."""
        directory = self._directory(f"etcd{purpose}{tls}")
        return self._stack.enter_context(start_etcd(directory, self.certificates() if tls else None, name=NAME))

    def _start_server_under_test(self, tls: bool = False) -> Server:
        directory = self._directory(f"tested{tls}")
        return self._stack.enter_context(
            start_server_under_test(directory, self.certificates() if tls else None, name=NAME)
        )

    def _start_proxy(self) -> Server:
        behind = self.etcd(purpose="behind-proxy")
        return self._stack.enter_context(start_proxy(self._directory("proxy"), behind.url))


@pytest.fixture(scope="session")
def server_pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerPool]:
    with contextlib.ExitStack() as stack:
        yield ServerPool(lambda name: tmp_path_factory.mktemp(name), stack)


@contextlib.contextmanager
def open_pair(server_pool: ServerPool, way: str) -> Iterator[ServerGroup]:
    """Yield etcd and the server under test, with the etcdctl that `way` selects: `plain` or `etcdctl-3.4`.

    Skips the test if that etcdctl is not installed.
    """
    if way == "etcdctl-3.4" and not DEBIAN_ETCDCTL.exists():
        pytest.skip(f"no {DEBIAN_ETCDCTL}: Debian's etcd-client is not installed")
    program = DEBIAN_ETCDCTL if way == "etcdctl-3.4" else ETCDCTL
    pair = server_group_of(program, etcd=server_pool.etcd(), tested=server_pool.tested())
    yield pair
    pair.close()


@pytest.fixture(scope="session")
def ours(server_pool: ServerPool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Side]:
    """`dualmode ctl`, installed under the name etcdctl and connected to an etcd."""
    program = tmp_path_factory.mktemp("program") / "etcdctl"
    program.write_text(f"#!{sys.executable}\nfrom dualmode.main import console\nconsole()\n")
    program.chmod(0o755)
    server = server_pool.etcd(purpose="ctl")
    with contextlib.closing(connect(server)) as client:
        yield InProcess(program, server, client, "ctl")


@pytest.fixture(scope="session", params=["etcdctl-3.5", "etcdctl-3.4"])
def shared_server_group(request: pytest.FixtureRequest, server_pool: ServerPool) -> Iterator[ServerGroup]:
    if request.param == "etcdctl-3.4":
        with open_pair(server_pool, request.param) as pair:
            yield pair
        return
    reached = server_group_of(
        ETCDCTL,
        etcd=server_pool.etcd(),
        tested=server_pool.tested(),
        with_tls=server_pool.tested(tls=True),
        proxy=server_pool.proxy(),
    )
    yield ServerGroup(*reached.sides, request.getfixturevalue("ours"))
    reached.close()


@pytest.fixture
def server_group(shared_server_group: ServerGroup) -> ServerGroup:
    """Empty servers to compare: etcd, the server under test with and without TLS, a proxy, and etcd via `dualmode ctl`.

    With etcdctl 3.4, there are only the first two.
    """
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
