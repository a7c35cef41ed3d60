"""The servers that the interoperability tests of one worker share."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import TypeVar, cast

import pytest

from tests.harness.server_under_test import start_server_under_test
from tests.harness.servers import (
    DEBIAN_ETCDCTL,
    ETCDCTL,
    Certificates,
    Server,
    make_certificates,
    start_etcd,
    start_proxy,
)
from tests.system.interop.ctl import ServerGroup, server_group_of

#: All compared members have the same name, because etcdctl prints it.
NAME = "one"


Result = TypeVar("Result")


def _once(make: Callable[..., Result]) -> Callable[..., Result]:
    """Cache results like `functools.cache`, and failures too, so that only one test waits for a broken server."""

    @cache
    def attempt(*arguments: object, **options: object) -> tuple[Result | None, Exception | None]:
        try:
            return make(*arguments, **options), None
        except Exception as failure:
            return None, failure

    def cached(*arguments: object, **options: object) -> Result:
        result, failure = attempt(*arguments, **options)
        if failure is not None:
            raise failure
        return cast(Result, result)

    return cached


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
        member = self.etcd(purpose="behind-proxy")
        return self._stack.enter_context(start_proxy(self._directory("proxy"), member.url))


@contextlib.contextmanager
def open_pair(server_pool: ServerPool, variant: str) -> Iterator[ServerGroup]:
    """Yield etcd and the server under test, with the etcdctl that `variant` selects: `plain` or `etcdctl-3.4`.

    Skips the test if that etcdctl is not installed.
    """
    if variant == "etcdctl-3.4" and not DEBIAN_ETCDCTL.exists():
        pytest.skip(f"no {DEBIAN_ETCDCTL}: Debian's etcd-client is not installed")
    program = DEBIAN_ETCDCTL if variant == "etcdctl-3.4" else ETCDCTL
    pair = server_group_of(program, etcd=server_pool.etcd(), tested=server_pool.tested())
    yield pair
    pair.close()
