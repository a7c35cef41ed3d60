"""Does: what a command of `ctl` needs of the world: calls to the first member that answers, and the output.

Most commands make one call after the other, on sockets that block: to import trio takes longer than they run. Those
that do several things at once have a `concurrent_session`.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import endpoint_url, servers_of
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.ctl.faults import CommandError, bad_arguments
from dualmode.ctl.piped_files import rereadable
from dualmode.errors import Code

if TYPE_CHECKING:
    from dualmode.client.core.link import Link
    from dualmode.client.etcd import EtcdClient
    from dualmode.client.request_heads import Metadata
    from dualmode.ctl.call import Call
    from dualmode.ctl.global_flags import GlobalOptions
    from dualmode.ctl.output.reply import Reply

#: The longest that gRPC can say: for calls that take as long as they take.
_WITHOUT_END_SECONDS: Final = 99_999_999
_TLS_FILES: Final = ("cacert", "cert", "key")
BLOCKING_LINK: Final = BlockingLink()


class Session:
    """One run of a command."""

    def __init__(self, options: GlobalOptions, before_dash: int | None = None) -> None:
        self.options = options
        for name in _TLS_FILES:
            if path := getattr(options, name):
                setattr(options, name, rereadable(path))
        #: How many words stood before `--`; None without one.
        self.before_dash = before_dash
        #: As they were named, or as DNS has them.
        self.endpoints = [one.strip() for one in options.endpoints.split(",") if one.strip()]
        if options.discovery_srv:
            self.endpoints = _discovered(options)

    def show(self, reply: Reply) -> None:
        """Prints an answer in the form that was asked for."""
        self.write(reply.written(self.options.form, self.options.hex and self.options.prints_as_3_7))

    def write(self, data: bytes) -> None:
        """Prints bytes as they are: keys and values are not always text."""
        rest = memoryview(data)
        while rest:  # without a buffer (PYTHONUNBUFFERED) a write may take a part only
            rest = rest[sys.stdout.buffer.write(rest) :]
        sys.stdout.buffer.flush()

    def warn(self, text: str) -> None:
        """To the standard error."""
        print(text, file=sys.stderr, flush=True)

    @asynccontextmanager
    async def client(self, *endpoints: str) -> AsyncIterator[EtcdClient]:
        """Calls to `endpoints`, or to those that were named; signed in where a user is given."""
        yield self.client_of(self.cluster(BLOCKING_LINK, *endpoints))

    @asynccontextmanager
    async def patient_client(self, *endpoints: str) -> AsyncIterator[EtcdClient]:
        """For calls that take as long as they take. That nobody answers at all is found out before."""
        async with self.client(*endpoints) as etcd:
            await etcd.status()
            etcd.timeout = None
            yield etcd

    def client_of(self, cluster: Cluster) -> EtcdClient:
        """The calls of a cluster by name."""
        from dualmode.client.etcd import EtcdClient

        return EtcdClient(ClusterCalls(cluster), timeout=self.options.command_timeout)

    def cluster(self, link: Link, *endpoints: str) -> Cluster:
        """Raises StartError for files that do not do for TLS."""
        options = self.options
        urls = [self.url_of(one) for one in endpoints or self.endpoints]
        if not urls:
            raise bad_arguments("no endpoint is given (--endpoints)")
        if options.debug:
            self.warn(f"asking {', '.join(urls)}")
        tls = (options.cacert, options.cert, options.key, "", options.insecure_skip_tls_verify)
        servers = servers_of(tuple(urls), *tls)
        if (options.cacert or options.cert or options.key) and all(server.tls is None for server in servers):
            _check_files(options)
        return Cluster(link, servers, *self.as_whom(), options.command_timeout, options.auth_jwt_token)

    def url_of(self, endpoint: str) -> str:
        """How an endpoint is spoken to that may be named without a scheme."""
        options = self.options
        return endpoint_url(endpoint, (options.cacert, options.cert, options.key), options.insecure_transport)

    def as_whom(self) -> tuple[str, str]:
        """Name and password. One that is missing is asked for, once; where it is given apart, a colon is the name's."""
        options = self.options
        if options.password:
            return options.user, options.password
        name, colon, password = options.user.partition(":")
        if name and not colon:
            from dualmode.ctl import passwords

            options.password = password = passwords.ask("Password: ")
        return name, password


class ClusterCalls:
    """The calls of an EtcdClient, made by a Cluster: at the next endpoint where one cannot be reached."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def unary(self, path: str, message: bytes, metadata: Metadata = (), timeout: float | None = None) -> bytes:
        allowed = _WITHOUT_END_SECONDS if timeout is None else timeout
        try:
            return await self._cluster.call_raw(path, message, timeout=allowed)
        except CallError as error:
            # One that has reached nobody was tried again all the time.
            if error.code != Code.UNAVAILABLE or not error.may_have_left or not _may_repeat(path):
                raise
        return await self._cluster.call_raw(path, message, repeatable=True, timeout=allowed)

    async def stream(self, path: str, metadata: Metadata = (), timeout: float | None = None) -> Any:
        raise NotImplementedError("streams are for a concurrent session")


def _check_files(options: GlobalOptions) -> None:
    """Who names files for TLS relies on them, though no endpoint has it. Raises StartError."""
    from dualmode.edge.tls import ClientTls, ClientTlsOptions

    ClientTls(ClientTlsOptions(options.cacert, options.cert, options.key))


def _may_repeat(path: str) -> bool:
    from dualmode.api.methods import REPEATABLE  # where a member is lost

    return path.encode() in REPEATABLE


def _discovered(options: GlobalOptions) -> list[str]:
    import trio

    from dualmode.client.srv import look_up, service_name
    from dualmode.errors import PeerError

    found: list[str] = []
    for scheme, service in (("https", "etcd-client-ssl"), ("http", "etcd-client")):
        if scheme == "https" or options.insecure_discovery:
            try:
                places = trio.run(look_up, service_name(service, options.discovery_srv_name, options.discovery_srv))
            except PeerError:
                continue
            found += [f"{scheme}://{host}:{port}" for host, port in places]
    if not found:
        raise CommandError(f"no SRV records of {options.discovery_srv} name a member")
    return found


def command(function: Callable[..., Coroutine[Any, Any, int | None]]) -> Callable[..., int | None]:
    """Makes what a command does, written as a coroutine that takes a Session, a function for `Command`. A code that it
    gives is the command's."""

    @functools.wraps(function)
    def run(call: Call, *words: Any, **flags: Any) -> int | None:
        return finish(function(Session(call.options, call.before_dash), *words, **flags))

    return run
