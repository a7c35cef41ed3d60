"""Three members and a proxy, with mutual TLS on every port and authentication enabled."""

from __future__ import annotations

import json
import os
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import httpx
from cryptography.hazmat.primitives.serialization import Encoding
from google.protobuf.message_factory import GetMessageClass

from dualmode.api import authpb
from dualmode.api.descriptors import POOL
from tests.edge import certificates
from tests.interop.grpc_client import RequestFeed
from tests.interop.processes import ServerProcess, free_port, is_http_ok
from tests.interop.servers import DUALMODE

TIMEOUT_SECONDS = 30


class Caller:
    """A grpcio connection that calls any method by name, such as `etcdserverpb.KV/Put`."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel
        self.token = ""

    def log_in(self, name: str, password: str) -> Caller:
        self.token = self("etcdserverpb.Auth/Authenticate", name=name, password=password).token
        return self

    def __call__(self, method: str, /, **fields: Any) -> Any:
        """Make a unary call."""
        request, call = self._prepare(method, self._channel.unary_unary)
        return call(request(**fields))

    def stream(
        self, method: str, *requests: dict[str, Any], keep_open: bool = True, timeout_seconds: float = TIMEOUT_SECONDS
    ) -> Any:
        """Open a stream, send `requests`, and return the iterator of responses."""
        request, call = self._prepare(method, self._channel.stream_stream)
        feed = RequestFeed()
        for fields in requests:
            feed.send(request(**fields))
        if not keep_open:
            feed.close()
        responses = call(feed, timeout=timeout_seconds)
        responses.add_callback(feed.close)
        return responses

    def _prepare(self, method: str, kind: Callable[..., Any]) -> tuple[Any, Any]:
        descriptor = POOL.FindMethodByName(method.replace("/", "."))
        request, response = GetMessageClass(descriptor.input_type), GetMessageClass(descriptor.output_type)
        call = kind(f"/{method}", request.SerializeToString, response.FromString)
        return request, partial(call, timeout=TIMEOUT_SECONDS, metadata=[("token", self.token)] if self.token else [])


@dataclass
class Node:
    """A member or the proxy."""

    process: ServerProcess
    port: int


class SecureCluster:
    """A running cluster. `nodes` has the keys `leader`, `follower` and `proxy`; the proxy uses the follower."""

    def __init__(self, directory: Path, flags: Callable[[str], Sequence[str]], stack: ExitStack) -> None:
        self.directory = directory
        self._flags = flags
        self._stack = stack
        self.tls = certificates.make(directory / "certs")
        self._crl = directory / "crl.pem"
        self._revoked: list[str] = []
        self.revoke()
        self._nameless = self.issue("")
        self.http = stack.enter_context(httpx.Client(verify=self.context(), timeout=TIMEOUT_SECONDS))
        members = self.members = self._start_members()
        self.root = self.connect(members[0])
        self.root("etcdserverpb.Auth/UserAdd", name="root", password="r")
        self.root("etcdserverpb.Auth/UserGrantRole", user="root", role="root")
        statuses = [self.connect(member)("etcdserverpb.Maintenance/Status") for member in members]
        self.root("etcdserverpb.Auth/AuthEnable")
        self.root.log_in("root", "r")
        leader = [status.header.member_id for status in statuses].index(statuses[0].leader)
        follower = members[2 if leader == 1 else 1]
        proxy = self.launch_proxy("proxy", follower)
        proxy.process.wait_ready()
        self.nodes = {"leader": members[leader], "follower": follower, "proxy": proxy}

    def launch_proxy(self, name: str, *members: Node) -> Node:
        """Start a proxy in front of `members` without waiting until it is ready."""
        endpoints = ",".join(f"https://127.0.0.1:{member.port}" for member in members)
        toward_members = f"--cacert={self.tls.ca}", f"--cert={self._nameless[0]}", f"--key={self._nameless[1]}"
        return self._launch("proxy", name, f"--endpoints={endpoints}", *toward_members)

    def _start_members(self) -> list[Node]:
        urls = {f"m{number}": f"https://127.0.0.1:{free_port()}" for number in range(3)}
        shared = (
            *("--bcrypt-cost=4", f"--initial-cluster={','.join(f'{name}={url}' for name, url in urls.items())}"),
            *(f"--peer-cert-file={self.tls.cert}", f"--peer-key-file={self.tls.key}"),
            *(f"--peer-trusted-ca-file={self.tls.ca}", "--peer-client-cert-auth"),
        )
        members = [
            self._launch("member", name, f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}", *shared)
            for name, url in urls.items()
        ]
        for member in members:
            member.process.wait_ready()
        return members

    def _launch(self, mode: str, name: str, *flags: str) -> Node:
        port = free_port()
        url = f"https://127.0.0.1:{port}"
        command = [
            *(*DUALMODE, mode, f"--data-dir={self.directory / name}", f"--listen-client-urls={url}"),
            *((f"--name={name}", f"--advertise-client-urls={url}") if mode == "member" else ()),
            *(f"--cert-file={self.tls.cert}", f"--key-file={self.tls.key}", f"--trusted-ca-file={self.tls.ca}"),
            *("--client-cert-auth", f"--client-crl-file={self._crl}", *flags, *self._flags(name)),
        ]
        is_ready = partial(is_http_ok, "127.0.0.1", port, "/health", self.context())
        process = ServerProcess(name, command, self.directory, is_ready)
        self._stack.callback(process.kill)
        process.launch()
        return Node(process, port)

    def issue(self, common_name: str, **options: Any) -> tuple[str, str]:
        """Issue a client certificate and return the paths of the certificate and its key."""
        leaf = self.tls.authority.issue_cert("client@example.org", common_name=common_name or None, **options)
        cert, key = (str(self.directory / f"{common_name}{suffix}.pem") for suffix in ("-cert", "-key"))
        certificates.write_pair(leaf, cert, key)
        return cert, key

    def revoke(self, *files: str) -> None:
        """Add certificates to the revocation list of all nodes."""
        self._revoked += files
        staged = self._crl.with_suffix(".new")
        staged.write_bytes(certificates.revocation_list(self.tls, *self._revoked).public_bytes(Encoding.PEM))
        os.replace(staged, self._crl)

    def context(self, pair: tuple[str, str] | None = None) -> ssl.SSLContext:
        """Return a client TLS context, by default with a certificate that names no user."""
        context = ssl.create_default_context(cafile=self.tls.ca)
        context.load_cert_chain(*(pair or self._nameless))
        return context

    def connect(self, node: Node, pair: tuple[str, str] | None = None) -> Caller:
        """Open a gRPC connection, by default with a certificate that names no user."""
        cert, key = (Path(file).read_bytes() for file in pair or self._nameless)
        credentials = grpc.ssl_channel_credentials(Path(self.tls.ca).read_bytes(), key, cert)
        channel = grpc.secure_channel(f"127.0.0.1:{node.port}", credentials, [("grpc.use_local_subchannel_pool", 1)])
        return Caller(self._stack.enter_context(channel))

    def add_user(self, name: str, *prefixes: bytes) -> None:
        """Add a user and a role, both called `name`, with access to `prefixes`. The password is `NAME-password`."""
        self.root("etcdserverpb.Auth/UserAdd", name=name, password=f"{name}-password")
        self.root("etcdserverpb.Auth/RoleAdd", name=name)
        self.root("etcdserverpb.Auth/UserGrantRole", user=name, role=name)
        for prefix in prefixes:
            permission = authpb.Permission(permType=authpb.Permission.READWRITE, key=prefix, range_end=prefix + b"\xff")
            self.root("etcdserverpb.Auth/RoleGrantPermission", name=name, perm=permission)

    def log_of(self, node: Node) -> list[dict[str, Any]]:
        """Return the complete lines of a node's log."""
        return [json.loads(line) for line in node.process.log_path.read_text().split("\n")[:-1] if line.startswith("{")]


@contextmanager
def secure_cluster(directory: Path, flags: Callable[[str], Sequence[str]]) -> Iterator[SecureCluster]:
    """Run a cluster. `flags` returns the extra flags for the node with a given name."""
    with ExitStack() as stack:
        yield SecureCluster(directory, flags, stack)
