"""A test client built on grpcio, so that dualmode's server is not checked only by dualmode's client.

The messages come from `dualmode.api`; the transport is grpcio's.
"""

from __future__ import annotations

import contextlib
import os
import queue
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")  # tests start child processes while channels are open
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")

import grpc

from dualmode.api import authpb, etcdserverpb
from dualmode.api.descriptors import POOL
from dualmode.api.protobuf_versions import class_of
from tests.harness.servers import Certificates, Server

_CONCURRENT_PUTS: Final = 100

#: The service, request message and response message of each method.
UNARY: Final[dict[str, tuple[str, str, str]]] = {
    "Range": ("KV", "RangeRequest", "RangeResponse"),
    "Put": ("KV", "PutRequest", "PutResponse"),
    "DeleteRange": ("KV", "DeleteRangeRequest", "DeleteRangeResponse"),
    "Txn": ("KV", "TxnRequest", "TxnResponse"),
    "Compact": ("KV", "CompactionRequest", "CompactionResponse"),
    "LeaseGrant": ("Lease", "LeaseGrantRequest", "LeaseGrantResponse"),
    "LeaseRevoke": ("Lease", "LeaseRevokeRequest", "LeaseRevokeResponse"),
    "LeaseTimeToLive": ("Lease", "LeaseTimeToLiveRequest", "LeaseTimeToLiveResponse"),
    "LeaseLeases": ("Lease", "LeaseLeasesRequest", "LeaseLeasesResponse"),
    "HashKV": ("Maintenance", "HashKVRequest", "HashKVResponse"),
    "Downgrade": ("Maintenance", "DowngradeRequest", "DowngradeResponse"),
    "Status": ("Maintenance", "StatusRequest", "StatusResponse"),
    "Defragment": ("Maintenance", "DefragmentRequest", "DefragmentResponse"),
    "MemberList": ("Cluster", "MemberListRequest", "MemberListResponse"),
    "Authenticate": ("Auth", "AuthenticateRequest", "AuthenticateResponse"),
    "UserList": ("Auth", "AuthUserListRequest", "AuthUserListResponse"),
    "UserDelete": ("Auth", "AuthUserDeleteRequest", "AuthUserDeleteResponse"),
    "RoleList": ("Auth", "AuthRoleListRequest", "AuthRoleListResponse"),
    "RoleDelete": ("Auth", "AuthRoleDeleteRequest", "AuthRoleDeleteResponse"),
}

#: The full name of each method of etcd's main services, such as `etcdserverpb.KV/Put` for `Put`.
_FULL_NAMES: Final = {
    method.name: f"etcdserverpb.{service}/{method.name}"
    for service in ("KV", "Lease", "Cluster", "Maintenance", "Auth")
    for method in POOL.FindServiceByName(f"etcdserverpb.{service}").methods
}

DEFAULT_TIMEOUT_SECONDS: Final = 10.0
CHANNEL_OPTIONS: Final = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))


def path_of(method: str) -> str:
    """Return the HTTP path of a method in `UNARY`."""
    return f"/etcdserverpb.{UNARY[method][0]}/{method}"


def request_class(method: str) -> Any:
    """Return the request message class of a method in `UNARY`."""
    return getattr(etcdserverpb, UNARY[method][1])


def open_channel(target: str, tls: Certificates | None = None) -> grpc.Channel:
    """Open a channel with its own connection. By default, grpcio shares one among channels with equal arguments."""
    options = (*CHANNEL_OPTIONS, ("grpc.use_local_subchannel_pool", 1))
    if tls is None:
        return grpc.insecure_channel(target, options)
    credentials = grpc.ssl_channel_credentials(
        tls.authority.read_bytes(), tls.client_key.read_bytes(), tls.client_certificate.read_bytes()
    )
    return grpc.secure_channel(target, credentials, options)


def stream_call(channel: grpc.Channel, path: str, request: str, response: str) -> Any:
    """Return grpcio's multi-callable for the bidirectional method `path`."""
    return channel.stream_stream(
        path,
        request_serializer=getattr(etcdserverpb, request).SerializeToString,
        response_deserializer=getattr(etcdserverpb, response).FromString,
    )


class Client:
    """One connection. `client.Put(key=b"a", value=b"1")` returns the response or raises `grpc.RpcError`.

    Calling the client reaches a method of any service by its full name, such as `v3electionpb.Election/Campaign`.
    """

    def __init__(
        self, target: str, tls: Certificates | None = None, timeout_seconds: float = DEFAULT_TIMEOUT_SECONDS
    ) -> None:
        self.channel = open_channel(target, tls)
        #: The authentication token that is sent with each call, if it is not empty.
        self.token = ""
        self._timeout_seconds = timeout_seconds
        self._stubs: dict[str, tuple[Any, Any]] = {}
        self.keep_alive = stream_call(
            self.channel, "/etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAliveRequest", "LeaseKeepAliveResponse"
        )
        self.watch = stream_call(self.channel, "/etcdserverpb.Watch/Watch", "WatchRequest", "WatchResponse")

    def log_in(self, name: str, password: str) -> Client:
        """Authenticate, make later calls as this user, and return the client."""
        self.token = self.Authenticate(name=name, password=password).token
        return self

    def call(self, method: str, request: Any, timeout_seconds: float | None = None) -> Any:
        """Make a unary call with a request message."""
        return self._stub(method)[1](request, **self._call_options(timeout_seconds))

    def begin(self, method: str, request: Any, timeout_seconds: float | None = None) -> Any:
        """Start a unary call and return its future."""
        return self._stub(method)[1].future(request, **self._call_options(timeout_seconds))

    def stream(
        self, method: str, *requests: dict[str, Any], keep_open: bool = True, timeout_seconds: float | None = None
    ) -> Any:
        """Open a stream, send requests with these fields, and return the iterator of responses."""
        request_type, stub = self._stub(method)
        feed = RequestFeed()
        for fields in requests:
            feed.send(request_type(**fields))
        if not keep_open:
            feed.close()
        responses = stub(feed, **self._call_options(timeout_seconds))
        responses.add_callback(feed.close)
        return responses

    def __call__(self, method: str, /, **fields: Any) -> Any:
        """Make a unary call with a request that has these fields."""
        return self.call(method, self._stub(method)[0](**fields))

    def __getattr__(self, method: str) -> Any:
        if method not in _FULL_NAMES:
            raise AttributeError(method)
        return partial(self, method)

    def _stub(self, method: str) -> tuple[Any, Any]:
        """Return the request class and grpcio's multi-callable for a method's short or full name."""
        if method not in self._stubs:
            name = _FULL_NAMES.get(method, method)
            descriptor = POOL.FindMethodByName(name.replace("/", "."))
            request, response = class_of(descriptor.input_type), class_of(descriptor.output_type)
            make = self.channel.stream_stream if descriptor.server_streaming else self.channel.unary_unary
            self._stubs[method] = request, make(f"/{name}", request.SerializeToString, response.FromString)
        return self._stubs[method]

    def _call_options(self, timeout_seconds: float | None) -> dict[str, Any]:
        timeout = self._timeout_seconds if timeout_seconds is None else timeout_seconds
        return {"timeout": timeout, "metadata": [("token", self.token)] if self.token else None}

    def close(self) -> None:
        self.channel.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(server: Server) -> Client:
    """Open a connection to `server`, with its client certificate if it uses TLS."""
    return Client(server.target, server.tls)


def error_of(method: Callable[..., Any], /, **fields: Any) -> tuple[grpc.StatusCode, str] | None:
    """Call `method` and return the code and message of its error, or None if it succeeds."""
    try:
        method(**fields)
    except grpc.RpcError as error:
        return error.code(), error.details()
    return None


def try_put(client: Client, key: str) -> bool:
    """Put `key`, and return whether that succeeded."""
    return error_of(client.Put, key=key.encode(), value=b"v") is None


@contextlib.contextmanager
def suppress_not_found() -> Iterator[None]:
    """Suppress the NOT_FOUND error of a lease that has already expired."""
    try:
        yield
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.NOT_FOUND:
            raise


def reset_servers(*clients: Client) -> int:
    """Reset shared servers to the same empty state, and return their common revision.

    This deletes all keys, leases, users and roles, aligns the store and auth revisions and compacts the history.
    """
    for client in clients:
        for user in client.UserList().users:
            client.UserDelete(name=user)
        for role in client.RoleList().roles:
            client.RoleDelete(role=role)
        for lease in client.LeaseLeases().leases:
            with suppress_not_found():  # it may expire meanwhile
                client.LeaseRevoke(ID=lease.ID)
        client.DeleteRange(key=b"\0", range_end=b"\0")
    if all(map(has_auth_status, clients)):
        _align_auth_revisions(*clients)
    revision = align_revisions(*clients)
    for client in clients:
        with contextlib.suppress(grpc.RpcError):  # already compacted if nothing was written since
            client.Compact(revision=revision, physical=True)
    return revision


def has_auth_status(client: Client) -> bool:
    """Return whether the server is newer than etcd 3.4."""
    error = error_of(client.AuthStatus)
    return error is None or error[0] is not grpc.StatusCode.UNIMPLEMENTED


def _align_auth_revisions(*clients: Client) -> None:
    """Change a temporary role on each server until all have the same auth revision."""
    revisions = [client.AuthStatus().authRevision for client in clients]
    if len(set(revisions)) == 1:
        return
    for client, revision in zip(clients, revisions, strict=True):
        client.RoleAdd(name="level")
        for _ in range(max(revisions) - revision):
            client.RoleGrantPermission(name="level", perm=authpb.Permission(key=b"a"))
        client.RoleDelete(role="level")


def align_revisions(*clients: Client) -> int:
    """Put and delete a key on the servers that lag until all have the same revision, and return it."""
    revisions = [client.Range(key=b"level").header.revision for client in clients]
    target = max(revisions)
    if any(revision != target for revision in revisions):
        target += 2  # every server needs at least one put and one delete to reach it
    for client, revision in zip(clients, revisions, strict=True):
        if revision == target:
            continue
        _put_often(client, target - revision - 1)
        client.DeleteRange(key=b"level")
    return target


def _put_often(client: Client, times: int) -> None:
    """Put one key `times` times, in concurrent batches, because a load test can leave a very large gap."""
    request = etcdserverpb.PutRequest(key=b"level")
    for done in range(0, times, _CONCURRENT_PUTS):
        for future in [client.begin("Put", request) for _ in range(min(_CONCURRENT_PUTS, times - done))]:
            future.result()


class RequestFeed:
    """The request iterator of a grpcio stream. `send` may be called from any thread."""

    def __init__(self) -> None:
        self._queue: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def send(self, request: Any) -> None:
        self._queue.put(request)

    def close(self) -> None:
        self._queue.put(None)

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        request = self._queue.get()
        if request is None:
            raise StopIteration
        return request


def once(request: Any) -> Iterable[Any]:
    """Return the request iterator of a stream that sends one request."""
    return iter((request,))
