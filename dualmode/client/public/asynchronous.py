"""Does: the client of programs on asyncio or trio.

async with dualmode.AsyncClient("localhost:2379") as etcd:
    await etcd.put("hello", "world")
    async for event in etcd.watch("hello"):
        print(event.text)
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from os import PathLike, fspath
from typing import Any, Self

from dualmode import limits
from dualmode.client.asynchronous.coordination import AsyncCoordination
from dualmode.client.asynchronous.keys import AsyncKeys
from dualmode.client.asynchronous.maintenance import AsyncMaintenance
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import call_seconds, check_arguments, servers_of
from dualmode.client.core.link import Link
from dualmode.client.core.tracing import Trace, TracedLink
from dualmode.client.public.environment import options_of
from dualmode.client.public.users import AsyncUsers
from dualmode.client.status import closed


class AsyncClient(AsyncKeys, AsyncCoordination, AsyncMaintenance):
    """A client of one cluster. Several endpoints may be given; the client keeps to one until it fails.

    Calls raise `EtcdError` with etcd's code and text. `timeout` is for each call, in seconds, tries at other endpoints
    included; None is no limit. `trace` gives a context manager for each call (`Call`), for spans and metrics.

    It opens with the first call, and ends with `aclose`, with its `async with` block, or with the loop. Another block
    opens it again.
    """

    def __init__(
        self,
        *endpoints: str,
        user: str = "",
        password: str = "",
        ca_file: str | PathLike[str] = "",
        cert_file: str | PathLike[str] = "",
        key_file: str | PathLike[str] = "",
        server_name: str = "",
        insecure: bool = False,
        timeout: float | None = limits.CLIENT_CALL_SECONDS,
        trace: Trace | None = None,
        link: Link | None = None,
    ) -> None:
        files = (fspath(ca_file), fspath(cert_file), fspath(key_file))
        self._servers = servers_of(endpoints, *files, server_name, insecure)
        check_arguments(endpoints, self._servers, user, password, *files, server_name)
        self._as_whom = (user, password, call_seconds(timeout))
        self._trace = trace
        self._link: Link | None = None
        self._cluster: Cluster | None = None
        self._is_closed = False
        self.users = AsyncUsers(self.call)
        if link is not None:
            self._open(link)

    @classmethod
    def from_env(cls, **options: Any) -> Self:
        """A client of the cluster that etcdctl would ask, by its variables: ETCDCTL_ENDPOINTS, ETCDCTL_USER,
        ETCDCTL_PASSWORD, ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_COMMAND_TIMEOUT. Arguments beat them."""
        endpoints, found = options_of(os.environ, options)
        return cls(*endpoints, **found)

    def __repr__(self) -> str:
        return f"<dualmode.{type(self).__name__} of {', '.join(str(server.url) for server in self._servers)}>"

    async def __aenter__(self) -> Self:
        self._open_again(self._link_of_loop)
        return self

    def _open_again(self, make_link: Callable[[], Link]) -> None:
        """For a block; does nothing where it is open. What a lock or a watch of an earlier block knows stays closed."""
        self._is_closed = False
        if self._cluster is None:
            self._open(make_link())

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Ends watches and connections. What leases and locks hold ends with their time, unless it is given back
        before."""
        self._is_closed = True
        link = self._link
        self._forget()
        if link is not None:
            await link.close()

    @property
    def cluster(self) -> Cluster:
        """What makes the calls."""
        if self._cluster is None:
            if self._is_closed:
                raise closed()
            return self._open(self._link_of_loop())
        return self._cluster

    async def call(self, path: str, request: Any, response_class: Any, *, repeatable: bool = False) -> Any:
        """Any unary method with messages of `dualmode.api`. `repeatable`: doing it twice is as good as once."""
        return await self.cluster.call(path, request, response_class, repeatable=repeatable)

    def _open(self, link: Link) -> Cluster:
        self._link = link if self._trace is None else TracedLink(link, self._trace)
        self._cluster = Cluster(self._link, self._servers, *self._as_whom)
        return self._cluster

    def _forget(self) -> None:
        """The loop that it ran on has ended, or it is closed: on another loop it would open anew."""
        self._link = self._cluster = None

    def _link_of_loop(self) -> Link:
        if _runs_on_trio():
            from dualmode.client.drivers.on_trio import TrioLink

            return TrioLink(on_end=self._forget)
        from dualmode.client.drivers.on_asyncio import AsyncioLink

        try:
            return AsyncioLink(self._forget)
        except RuntimeError:
            raise RuntimeError(
                "an AsyncClient works on asyncio or trio, and neither runs here: use dualmode.Client"
            ) from None


def _runs_on_trio() -> bool:
    trio = sys.modules.get("trio")
    return trio is not None and trio.lowlevel.in_trio_run()
