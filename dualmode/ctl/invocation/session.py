"""The session of a `ctl` command: its connection to the cluster, and its output.

Most commands make sequential calls on blocking sockets, because importing trio would take longer than they run.
Commands that need concurrency use `concurrent_session`.
"""

from __future__ import annotations

import functools
import os
import stat
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

from dualmode.client.core.cluster import Cluster, is_serializable
from dualmode.client.core.endpoints import endpoint_url, servers_of
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.ctl.errors import CommandError, bad_arguments
from dualmode.errors import Code
from dualmode.runtime import platform

if TYPE_CHECKING:
    from dualmode.client.core.link import DriverLink
    from dualmode.client.etcd import EtcdClient
    from dualmode.client.request_heads import Metadata
    from dualmode.ctl.invocation.call import Call
    from dualmode.ctl.invocation.global_flags import GlobalOptions
    from dualmode.ctl.output.reply import CommandResult

#: The largest gRPC timeout in seconds, used for calls that have no time limit.
_UNLIMITED_SECONDS: Final = 99_999_999
_TLS_FILES: Final = ("cacert", "cert", "key")
BLOCKING_LINK: Final = BlockingLink()


class Session:
    """The endpoints, credentials and output of one command invocation."""

    def __init__(self, options: GlobalOptions, before_dash: int | None = None) -> None:
        self.options = options
        for name in _TLS_FILES:
            if path := getattr(options, name):
                setattr(options, name, _rereadable(path))
        #: The number of positional arguments before `--`, or None if there is no `--`.
        self.before_dash = before_dash
        #: From --endpoints, or from DNS with --discovery-srv.
        self.endpoints = [one.strip() for one in options.endpoints.split(",") if one.strip()]
        if options.discovery_srv:
            self.endpoints = _discovered(options)
            # A derived session may have other endpoints, and cannot look up records inside a running event loop.
            self.options = options.with_changes(endpoints=",".join(self.endpoints), discovery_srv="")

    def show(self, reply: CommandResult) -> None:
        """Print `reply` in the selected output format."""
        for chunk in reply.chunks(self.options.form, self.options.hex and self.options.prints_as_3_7):
            self.write(chunk)

    def write(self, data: bytes) -> None:
        """Write raw bytes to standard output, since keys and values need not be text."""
        rest = memoryview(data)
        while rest:  # an unbuffered stream (PYTHONUNBUFFERED) may accept only part of a write
            rest = rest[sys.stdout.buffer.write(rest) :]
        sys.stdout.buffer.flush()

    def warn(self, text: str) -> None:
        """Print a line to standard error."""
        print(text, file=sys.stderr, flush=True)

    @asynccontextmanager
    async def client(self, *endpoints: str) -> AsyncIterator[EtcdClient]:
        """Yield a client for `endpoints`, or for the session's endpoints, that logs in if a user is given."""
        yield self.client_of(self.cluster(BLOCKING_LINK, *endpoints))

    @asynccontextmanager
    async def client_without_timeout(self, *endpoints: str) -> AsyncIterator[EtcdClient]:
        """Yield a client without a timeout, after checking within the normal timeout that an endpoint responds."""
        async with self.client(*endpoints) as etcd:
            await etcd.status()
            etcd.timeout = None
            yield etcd

    def client_of(self, cluster: Cluster) -> EtcdClient:
        """Return a client that makes its calls through `cluster`, with the command timeout."""
        from dualmode.client.etcd import EtcdClient

        return EtcdClient(ClusterCalls(cluster), timeout=self.options.command_timeout)

    def cluster(self, link: DriverLink, *endpoints: str) -> Cluster:
        """Return a Cluster for `endpoints`, or for the session's endpoints.

        Raises StartError for unusable TLS files.
        """
        options = self.options
        urls = [self.url_of(one) for one in endpoints or self.endpoints]
        if not urls:
            raise bad_arguments("no endpoint given; set --endpoints")
        if options.debug:
            self.warn(f"using endpoints {', '.join(urls)}")
        tls = (options.cacert, options.cert, options.key, "", options.insecure_skip_tls_verify)
        servers = servers_of(tuple(urls), *tls)
        if (options.cacert or options.cert or options.key) and all(server.tls is None for server in servers):
            _check_files(options)
        return Cluster(
            link,
            servers,
            *self.credentials(),
            options.command_timeout,
            options.auth_jwt_token,
            dial_seconds=options.dial_timeout,
        )

    def url_of(self, endpoint: str) -> str:
        """Return the URL of `endpoint`, choosing a scheme from the TLS options if it has none."""
        options = self.options
        return endpoint_url(endpoint, (options.cacert, options.cert, options.key), options.insecure_transport)

    def credentials(self) -> tuple[str, str]:
        """Return the user name and password, prompting once if the password is missing.

        If --password is given, a colon in --user is part of the name.
        """
        options = self.options
        if options.password:
            return options.user, options.password
        name, colon, password = options.user.partition(":")
        if name and not colon:
            from dualmode.ctl.terminal.standard_input import prompt_password

            options.password = password = prompt_password("Password: ")
        return name, password


class ClusterCalls:
    """An EtcdClient transport that sends calls through a Cluster, which fails over between endpoints."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def unary(self, path: str, message: bytes, metadata: Metadata = (), timeout: float | None = None) -> bytes:
        allowed = _UNLIMITED_SECONDS if timeout is None else timeout
        is_local = len(self._cluster.servers) > 1 and _is_serializable(path, message)
        call = functools.partial(self._cluster.call_raw, path, message, timeout=allowed, is_serializable=is_local)
        try:
            return await call()
        except CallError as error:
            # Retry once if an idempotent call was cut off. The Cluster has already retried calls that were never sent.
            if error.code != Code.UNAVAILABLE or not error.may_have_left or not _may_repeat(path):
                raise
        return await call(repeatable=True)

    async def stream(self, path: str, metadata: Metadata = (), timeout: float | None = None) -> Any:
        raise NotImplementedError("streams are for a concurrent session")


def _check_files(options: GlobalOptions) -> None:
    """Validate the TLS files although no endpoint uses TLS, as the user expects them to work. Raises StartError."""
    from dualmode.edge.tls import ClientTls, ClientTlsOptions

    ClientTls(ClientTlsOptions(options.cacert, options.cert, options.key))


def _is_serializable(path: str, message: bytes) -> bool:
    from dualmode.api import etcdserverpb as pb  # The client that has serialized the message has imported it.

    classes = {"Range": pb.RangeRequest, "Txn": pb.TxnRequest, "MemberList": pb.MemberListRequest}
    request_class: Any = classes.get(path.rpartition("/")[2])
    return request_class is not None and is_serializable(path, request_class.FromString(message))


def _may_repeat(path: str) -> bool:
    from dualmode.api.methods import REPEATABLE  # deferred: needed only after a failure

    return path.encode() in REPEATABLE


def _discovered(options: GlobalOptions) -> list[str]:
    import trio

    from dualmode.client.srv import look_up_client_urls, look_up_records
    from dualmode.errors import PeerError

    domain, suffix = options.discovery_srv, options.discovery_srv_name
    try:
        found = trio.run(look_up_client_urls, domain, suffix, options.insecure_discovery, look_up_records)
    except PeerError as error:
        raise CommandError(f"no etcd client SRV records found for {domain}: {error}") from None
    return [str(url) for url, _ in found]


def command(function: Callable[..., Coroutine[Any, Any, int | None]]) -> Callable[..., int | None]:
    """Adapt a coroutine function that takes a Session for use as `Command.run`. Its result is the exit code."""

    @functools.wraps(function)
    def run(call: Call, *words: Any, **flags: Any) -> int | None:
        return finish(function(Session(call.options, call.before_dash), *words, **flags))

    return run


def _rereadable(path: str) -> str:
    """Return `path`, or for a pipe the path of a private copy that can be read repeatedly until the process exits.

    TLS files can be pipes, as in `--cacert <(kubectl get secret ...)`.
    """
    try:
        if not stat.S_ISFIFO(os.stat(path).st_mode):
            return path
        with open(path, "rb") as pipe:
            data = pipe.read()
    except (OSError, ValueError):
        return path  # the code that opens it reports the error
    return platform.private_copy(data)
