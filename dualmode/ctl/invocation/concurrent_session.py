"""The session of commands that run concurrent tasks on trio, such as querying several endpoints."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import trio

from dualmode.client.core.cluster import Cluster
from dualmode.client.drivers.on_trio import TrioLink
from dualmode.ctl.errors import innermost
from dualmode.ctl.invocation.session import Session
from dualmode.edge.tls import ClientTlsOptions

if TYPE_CHECKING:
    from dualmode.client.etcd import EtcdClient
    from dualmode.ctl.invocation.call import Call


class ConcurrentSession(Session):
    """A session whose connections run on trio and support streams."""

    @property
    def tls(self) -> ClientTlsOptions:
        """The TLS options for verifying endpoints and authenticating to them."""
        options = self.options
        return ClientTlsOptions(
            options.cacert, options.cert, options.key, insecure_skip_verify=options.insecure_skip_tls_verify
        )

    @asynccontextmanager
    async def client(self, *endpoints: str) -> AsyncIterator[EtcdClient]:
        async with self.connected(*endpoints) as cluster:
            yield self.client_of(cluster)

    @asynccontextmanager
    async def connected(self, *endpoints: str) -> AsyncIterator[Cluster]:
        """Yield a Cluster for calls and streams. Its connections are closed when the block exits."""
        link = TrioLink()
        try:
            yield self.cluster(link, *endpoints)
        finally:
            await link.close()


def concurrent_command(function: Callable[..., Awaitable[int | None]]) -> Callable[..., int | None]:

    @functools.wraps(function)
    def run(call: Call, *words: Any, **flags: Any) -> int | None:
        session = ConcurrentSession(call.options, call.before_dash)
        try:
            return trio.run(functools.partial(function, session, *words, **flags))
        except BaseExceptionGroup as group:
            raise innermost(group) from None

    return run
