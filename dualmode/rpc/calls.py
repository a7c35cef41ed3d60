"""The interface of a call as a service sees it, whether it came over gRPC, over JSON or from this process.

A unary handler receives a `UnaryCall` and the serialized request. It responds exactly once, immediately or later, with
`reply` or `fail`. A streaming handler is an async function that receives a `ServerStream`. The stream ends with OK when
the handler returns, and with the error's status when it raises `RpcError`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from enum import Enum
from typing import Any, Final, Protocol

from dualmode.errors import RpcError
from dualmode.http.interface import Pairs
from dualmode.http.routing import PeerIdentity
from dualmode.rpc.grpc.framing import SharedMessage
from dualmode.runtime.frozen import frozen
from dualmode.runtime.memory_budget import (
    Claim,
)

#: Waits until incremental work may take its next step.
Turn = Callable[[], Awaitable[None]]
#: The size for `UnaryCall.reply_large` that makes each chunk a message. Only for a method that `splits_response`.
SEPARATE_MESSAGES: Final = 0


class Metadata(Protocol):
    """The request metadata that servers act on, parsed once per header block."""

    has_leader: bool  #: `hasleader: true`: fail rather than serve without a leader
    token: str | None  #: `token`, else `authorization` without "Bearer "
    client_api_version: str  #: `client-api-version`, "unknown" when absent
    timeout_seconds: float | None  #: `grpc-timeout`
    is_gateway: bool  #: came through the JSON gateway
    #: Whether a JSON call has come through a proxy.
    is_forwarded: bool
    refusal: RpcError | None  # if set, every call with this metadata fails with it

    @property
    def pairs(self) -> Pairs:
        """All metadata as received, for forwarding a call on the client's behalf."""

    def get(self, name: str) -> str | None: ...


class ClientCall(Protocol):
    """The part of a unary call or a stream that identifies its client."""

    @property
    def metadata(self) -> Metadata: ...

    @property
    def peer(self) -> PeerIdentity: ...


class Reply(Protocol):
    """The receiver of a request's single outcome."""

    @property
    def is_awaited(self) -> bool:
        """Whether the outcome still appears to be wanted. If it is not, the work need not be started."""

    @property
    def client(self) -> ClientCall | None:
        """The call whose client is charged for the request, or None if the member makes the request itself."""

    def reply(self, message: bytes) -> None: ...

    def fail(self, error: RpcError) -> None: ...


class ReplyAround:
    """A `Reply` that delegates to another one. Subclasses override the outcomes that they observe or change."""

    __slots__ = ("_reply",)

    def __init__(self, reply: Reply) -> None:
        self._reply = reply

    @property
    def is_awaited(self) -> bool:
        return self._reply.is_awaited

    @property
    def client(self) -> ClientCall | None:
        return self._reply.client

    def reply(self, message: bytes) -> None:
        self._reply.reply(message)

    def fail(self, error: RpcError) -> None:
        self._reply.fail(error)


class ReleasingReply(ReplyAround):
    """A reply that releases a claim on the memory budget at its outcome."""

    def __init__(self, reply: Reply, claim: Claim) -> None:
        super().__init__(reply)
        self._claim = claim

    def reply(self, message: bytes) -> None:
        self._claim.release()
        self._reply.reply(message)

    def fail(self, error: RpcError) -> None:
        self._claim.release()
        self._reply.fail(error)


class UnaryCall(Reply, Protocol):
    """A unary call in progress. Responding after the client has left has no effect."""

    @property
    def metadata(self) -> Metadata: ...

    @property
    def peer(self) -> PeerIdentity: ...

    def on_disconnect(self, callback: Callable[[], None]) -> None:
        """Set the function to call if the client leaves before the response.

        A call has one such callback, which must be set before the handler returns.
        """

    def hold(self, claim: Claim) -> None:
        """Make the call the owner of a claim on the memory budget, as `Link.hold` does."""

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        """Run a task for a handler that has to wait.

        The task is cancelled when the deadline passes or the client leaves, and its exception becomes the call's error.
        """

    async def reply_large(self, size_bytes: int, chunks: Iterator[bytes], turn: Turn) -> None:
        """Respond with a message of `size_bytes` in chunks, at the client's pace. Call this from a spawned task.

        `turn` is awaited between chunks, so that other clients are served.
        """


class ServerStream(Protocol):
    """A streaming call in progress.

    Only one task may call `receive`. The sending methods may be called from anywhere on the event loop, as the apply
    path does for watch events.
    """

    @property
    def metadata(self) -> Metadata: ...

    @property
    def peer(self) -> PeerIdentity: ...

    async def receive(self) -> bytes | None:
        """Return the next request message, or None once the client has half-closed.

        Raises `RpcError` CANCELLED if the client has left.
        """

    def respond_immediately(self, respond: Callable[[list[bytes]], int]) -> None:
        """Pass messages to `respond` first if they arrive while `receive` is waiting, which avoids waking the task.

        `respond` returns how many messages it handled, counting from the first, and must not raise. The rest are
        received as usual. A transport may never call it.
        """

    def send_frames(self, data: bytes, count: int) -> None:
        """Queue `count` messages that are already gRPC-framed. This is cheaper than `send_now` for each."""

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        """Queue a large message by reference. Return whether repeating it with another `middle` needs no copy."""

    def send_part(self, part: bytes, left_bytes: int) -> None:
        """Queue a part of a message, after which `left_bytes` of it remain. Nothing else may be sent until then."""

    def send_now(self, message: bytes) -> None:
        """Queue a message without waiting. The caller must limit the queue by checking `unsent_bytes`."""

    async def send(self, message: bytes) -> None:
        """Queue a message, then wait until the queue is below the high-water mark."""

    async def wait_for_capacity(self) -> None:
        """Wait until the unsent bytes are below the high-water mark."""

    @property
    def unsent_bytes(self) -> int: ...

    @property
    def queued_bytes(self) -> int:
        """The output that is held for this stream alone. `on_drained` reports when none is left."""

    @property
    def is_open(self) -> bool:
        """False once the stream has ended or the client has left."""

    def on_drained(self, callback: Callable[[], None]) -> None:
        """Register a function to call whenever the unsent bytes fall below the low-water mark."""

    def on_disconnect(self, callback: Callable[[], None]) -> None:
        """Register a function to call once when the client leaves."""

    def hold(self, claim: Claim) -> None:
        """Make the call the owner of a claim on the memory budget, as `Link.hold` does."""

    def end(self, error: RpcError | None = None) -> None:
        """End the call from outside its handler, and cancel the handler."""


UnaryHandler = Callable[[UnaryCall, bytes], None]
StreamHandler = Callable[[ServerStream], Awaitable[None]]


class Kind(Enum):
    """Which sides of a method are streams: neither, the responses, the requests, or both."""

    UNARY = "unary"
    SERVER_STREAM = "server_stream"
    CLIENT_STREAM = "client_stream"
    BIDI = "bidi_stream"


@frozen
class Method:
    """An RPC method: its name, its message classes, its handler and its JSON paths."""

    service: str  #: "etcdserverpb.KV"
    name: str  #: "Range"
    kind: Kind
    request: Any  #: protobuf message class
    response: Any
    handler: UnaryHandler | StreamHandler
    json_paths: tuple[str, ...] = ()  # "/v3/kv/range"; the gateway adds the /v3alpha and /v3beta aliases
    #: Whether this server stream is one response that may be split into several messages. It then has a `UnaryHandler`,
    #: so that a short response needs no task. Only gRPC can serve it.
    splits_response: bool = False

    @property
    def has_unary_handler(self) -> bool:
        """Whether `handler` is a `UnaryHandler`."""
        return self.kind is Kind.UNARY or self.splits_response

    @property
    def path(self) -> bytes:
        """The `:path` of the gRPC call."""
        return f"/{self.service}/{self.name}".encode()
