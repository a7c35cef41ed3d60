"""Does: the client of programs without a loop. Threads may share it.

    with dualmode.Client("localhost:2379") as etcd:
        etcd.put("hello", "world")
        for event in etcd.watch("hello"):
            print(event.text)

It is the asynchronous client on blocking sockets: each method runs that one's to its end.
"""

from __future__ import annotations

import os
from os import PathLike
from typing import Any, Self

from dualmode import limits
from dualmode.client.core.link import finish
from dualmode.client.core.tracing import Trace
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.public.asynchronous import AsyncClient
from dualmode.client.public.environment import options_of
from dualmode.client.synchronous.coordination import Coordination
from dualmode.client.synchronous.keys import Keys
from dualmode.client.synchronous.maintenance import Maintenance
from dualmode.client.synchronous.users import Users


class Client(Keys, Coordination, Maintenance):
    """A client of one cluster. Several endpoints may be given; the client keeps to one until it fails.

    Calls raise `EtcdError` with etcd's code and text. `timeout` is for each call, in seconds, tries at other endpoints
    included; None is no limit. `trace` gives a context manager for each call (`Call`), for spans and metrics.

    It ends with `close` or with its `with` block, and opens again with another block.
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
    ) -> None:
        self._inner = AsyncClient(
            *endpoints,
            user=user,
            password=password,
            ca_file=ca_file,
            cert_file=cert_file,
            key_file=key_file,
            server_name=server_name,
            insecure=insecure,
            timeout=timeout,
            trace=trace,
            link=BlockingLink(),
        )
        self.users = Users(self._inner.users)

    @classmethod
    def from_env(cls, **options: Any) -> Self:
        """A client of the cluster that etcdctl would ask, by its variables: ETCDCTL_ENDPOINTS, ETCDCTL_USER,
        ETCDCTL_PASSWORD, ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_COMMAND_TIMEOUT. Arguments beat them."""
        endpoints, found = options_of(os.environ, options)
        return cls(*endpoints, **found)

    def __repr__(self) -> str:
        return repr(self._inner).replace("Async", "")

    def close(self) -> None:
        """Ends watches and connections. What leases and locks hold ends with their time, unless it is given back
        before."""
        finish(self._inner.aclose())

    def __enter__(self) -> Self:
        self._inner._open_again(BlockingLink)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def call(self, path: str, request: Any, response_class: Any, *, repeatable: bool = False) -> Any:
        """Any unary method with messages of `dualmode.api`. `repeatable`: doing it twice is as good as once."""
        return finish(self._inner.call(path, request, response_class, repeatable=repeatable))
