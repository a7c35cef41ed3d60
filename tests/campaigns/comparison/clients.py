"""etcd's Go client, grpcio and a JSON client behind one interface. Every failure is a `CallError`."""

from __future__ import annotations

import asyncio
import json
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

import grpc
from google.protobuf.json_format import MessageToDict, ParseDict

from dualmode.api import etcdserverpb as pb
from dualmode.api.descriptors import POOL
from dualmode.api.protobuf_versions import class_of
from tests.campaigns.comparison.bridge import Bridge
from tests.campaigns.comparison.outcomes import CallError, Outcome
from tests.campaigns.comparison.timeouts import Watchdog
from tests.harness.servers import Certificates

#: The gRPC service and the JSON path of each method.
_METHODS: Final = {
    "Range": ("etcdserverpb.KV", "kv/range"),
    "Put": ("etcdserverpb.KV", "kv/put"),
    "DeleteRange": ("etcdserverpb.KV", "kv/deleterange"),
    "Txn": ("etcdserverpb.KV", "kv/txn"),
    "Compact": ("etcdserverpb.KV", "kv/compaction"),
    "Watch": ("etcdserverpb.Watch", "watch"),
    "LeaseGrant": ("etcdserverpb.Lease", "lease/grant"),
    "LeaseRevoke": ("etcdserverpb.Lease", "lease/revoke"),
    "LeaseKeepAlive": ("etcdserverpb.Lease", "lease/keepalive"),
    "Authenticate": ("etcdserverpb.Auth", "auth/authenticate"),
    "Lock": ("v3lockpb.Lock", "lock/lock"),
}
_CHANNEL_OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.default_authority", "localhost"),
    ("grpc.ssl_target_name_override", "localhost"),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
)
#: Without TLS, JSON uses HTTP/1.1, where each call in flight takes a connection of the client's pool.
HTTP1_CALLS: Final = 100

#: A function that returns the next response of a stream.
Receive = Callable[[], Awaitable[Any]]


@cache
def _messages(method: str) -> tuple[Any, Any]:
    """Return the request and response classes of a method."""
    descriptor = POOL.FindMethodByName(f"{_METHODS[method][0]}.{method}")
    return class_of(descriptor.input_type), class_of(descriptor.output_type)


@dataclass(frozen=True)
class Access:
    """The addresses and credentials of a client. The password of a user is `NAME-password`."""

    targets: Sequence[str]
    tls: Certificates | None
    user: str
    watchdog: Watchdog
    #: How long a new token is certain to be valid. This is 0 while members may restart, which makes them forget it.
    valid_seconds: float


class Client(ABC):
    """A client that logs in again when its token has expired. It is closed with `stack`."""

    def __init__(self, access: Access, bridge: Bridge, stack: AsyncExitStack) -> None:
        self._access, self._bridge, self._stack = access, bridge, stack
        self._login_lock = asyncio.Lock()
        self.token = ""
        #: The time until which each token that this client has received must be accepted.
        self._valid_until: dict[str, float] = {}

    @abstractmethod
    async def open(self) -> None:
        """Prepare the connection."""

    @abstractmethod
    async def _unary(self, method: str, request: Any) -> Any: ...

    @abstractmethod
    async def _open_watch(self, request: Any) -> Receive: ...

    async def call(self, method: str, **fields: Any) -> Any:
        """Make a unary call, and return its response."""
        return await self._logged_in(method, lambda: self._unary(method, _messages(method)[0](**fields)))

    async def watch(self, **fields: Any) -> Receive:
        """Create a watch, and return a function that returns its next events."""

        async def create() -> Receive:
            receive = await self._open_watch(pb.WatchRequest(create_request=fields))

            async def events() -> Any:
                async with self._access.watchdog.guard("Watch"):
                    response = await receive()
                if response.canceled:
                    reason = "compacted" if response.compact_revision else response.cancel_reason
                    raise CallError("Watch is cancelled", reason)
                return response.events

            await events()
            return events

        return await self._logged_in("Watch", create)

    async def _logged_in(self, method: str, attempt: Callable[[], Awaitable[Any]]) -> Any:
        rejected = ""
        async with self._access.watchdog.guard(method):
            while True:
                if self._access.user and self.token == rejected:
                    await self._log_in(rejected)
                rejected = self.token
                try:
                    return await attempt()
                except CallError as error:
                    if "invalid auth token" not in error.detail:
                        raise
                    if time.monotonic() < self._valid_until.get(rejected, 0):
                        raise CallError("a valid token is rejected", method) from None

    async def _log_in(self, rejected: str) -> None:
        async with self._login_lock:
            if self.token == rejected:
                request = pb.AuthenticateRequest(name=self._access.user, password=f"{self._access.user}-password")
                valid_until = time.monotonic() + self._access.valid_seconds
                self.token = (await self._unary("Authenticate", request)).token
                self._valid_until[self.token] = valid_until

    def _token_for(self, method: str) -> str:
        return "" if method == "Authenticate" else self.token


class GrpcioClient(Client):
    """grpcio, with one connection to the first address that accepts it."""

    async def open(self) -> None:
        target = f"ipv4:{','.join(self._access.targets)}"
        if tls := self._access.tls:
            files = (path.read_bytes() for path in (tls.authority, tls.client_key, tls.client_certificate))
            channel = grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(*files), _CHANNEL_OPTIONS)
        else:
            channel = grpc.aio.insecure_channel(target, _CHANNEL_OPTIONS)
        self._channel = await self._stack.enter_async_context(channel)

    async def stream(self, method: str) -> Callable[..., Awaitable[Any]]:
        """Open a stream, and return a function that sends its arguments and then returns the next response."""
        call = self._start(self._channel.stream_stream, method)
        self._stack.callback(call.cancel)

        async def exchange(*requests: Any) -> Any:
            with _translated(method):
                for request in requests:
                    await call.write(request)
                if (response := await call.read()) is grpc.aio.EOF:
                    raise CallError(f"{method} fails", "the stream was closed")
                return response

        return exchange

    async def _unary(self, method: str, request: Any) -> Any:
        with _translated(method):
            return await self._start(self._channel.unary_unary, method, request)

    async def _open_watch(self, request: Any) -> Receive:
        exchange, unsent = await self.stream("Watch"), [request]
        return lambda: exchange(unsent.pop()) if unsent else exchange()

    def _start(self, make_stub: Any, method: str, *request: Any) -> Any:
        (request_type, response_type), token = _messages(method), self._token_for(method)
        stub = make_stub(f"/{_METHODS[method][0]}/{method}", request_type.SerializeToString, response_type.FromString)
        return stub(*request, metadata=(("token", token),) if token else ())


@contextmanager
def _translated(method: str) -> Iterator[None]:
    try:
        yield
    except grpc.aio.AioRpcError as error:
        raise CallError(f"{method} fails", f"{error.code().name}: {error.details()}") from None
    except asyncio.InvalidStateError:
        raise CallError(f"{method} fails", "the stream was closed") from None


class _BridgedClient(Client):
    """A client whose connections belong to the Go program."""

    async def _connect(self, **fields: object) -> None:
        if tls := self._access.tls:
            fields |= {"CA": tls.authority, "Cert": tls.client_certificate, "Key": tls.client_key}
        replies = self._stack.enter_context(self._bridge.command("connect", **fields))
        async with self._access.watchdog.guard("connect"):
            await replies.receive()
        self._connection = replies.number
        self._urls = [f"{'https' if tls else 'http'}://{target}" for target in self._access.targets]

    def _command(self, operation: str, data: bytes, **fields: Any) -> Any:
        return self._bridge.command(operation, data, Connection=self._connection, **fields)


class GoClient(_BridgedClient):
    """etcd's Go client, with its own balancing, retries, logins and watch resumption. Lock uses its Mutex recipe."""

    async def open(self) -> None:
        user = self._access.user
        await self._connect(Endpoints=self._access.targets, User=user, Password=f"{user}-password")

    async def load(
        self, outcome: Outcome, name: str, key: bytes, copies: int, size_bytes: int = 0, on_watch: Any = None
    ) -> None:
        """Run `copies` of a call or a recipe in `go/loads.go`, and record their errors in `outcome`."""
        with self._command("load", key, Load=name, Copies=copies, ValueBytes=size_bytes) as replies:
            while not (report := await replies.receive()):
                on_watch()
        if errors := json.loads(report):
            outcome.failures[f"{name} fails"].update(errors)

    async def poll(self, key: bytes, copies: int) -> None:
        """Keep `copies` serializable reads in flight until cancelled."""
        with self._command("poll", key, Copies=copies) as replies:
            await replies.receive()

    async def _log_in(self, rejected: str) -> None:
        """Do nothing, because the Go client renews its token itself."""

    async def _unary(self, method: str, request: Any) -> Any:
        data, lease = (request.name, request.lease) if method == "Lock" else (request.SerializeToString(), 0)
        with self._command(method, data, Lease=lease) as replies:
            return _messages(method)[1].FromString(await replies.receive())

    async def _open_watch(self, request: Any) -> Receive:
        replies = self._stack.enter_context(self._command("Watch", request.create_request.SerializeToString()))

        async def receive() -> Any:
            return pb.WatchResponse.FromString(await replies.receive())

        return receive


class JsonClient(_BridgedClient):
    """The JSON API, over HTTP/2 with TLS and otherwise over HTTP/1.1. A failed call moves it to the next address."""

    async def open(self) -> None:
        await self._connect()
        self._calls = asyncio.Semaphore(1 << 30 if self._access.tls else HTTP1_CALLS)

    async def _unary(self, method: str, request: Any) -> Any:
        async with self._calls:
            with self._post(method, request) as replies:
                return ParseDict(await self._receive(replies), _messages(method)[1]())

    async def _open_watch(self, request: Any) -> Receive:
        replies = self._stack.enter_context(self._post("Watch", request))

        async def receive() -> Any:
            if "result" not in (line := await self._receive(replies)):
                raise CallError("Watch fails", str(line))
            return ParseDict(line["result"], pb.WatchResponse())

        return receive

    def _post(self, method: str, request: Any) -> Any:
        body = json.dumps(MessageToDict(request, preserving_proto_field_name=True)).encode()
        url = f"{self._urls[0]}/v3/{_METHODS[method][1]}"
        return self._command("post", body, name=method, URL=url, Token=self._token_for(method))

    async def _receive(self, replies: Any) -> Any:
        url = self._urls[0]
        try:
            return json.loads(await replies.receive())
        except CallError:
            if url == self._urls[0]:
                self._urls.append(self._urls.pop(0))
            raise


CLIENTS: Final[dict[str, type[Client]]] = {"go": GoClient, "grpcio": GrpcioClient, "json": JsonClient}
