"""The events that an HTTP connection reports to its driver.

The events are plain classes. Dataclasses would add a third to the CPU time of `ctl get`, which imports this module.
"""

from __future__ import annotations

from typing import ClassVar, Final

from dualmode.http.heads import Pairs, RequestHead


class _Value:
    """An event that is compared and printed by the fields in its `__match_args__`."""

    __slots__ = ()

    def _fields(self) -> list[object]:
        names: tuple[str, ...] = getattr(type(self), "__match_args__", ())
        return [getattr(self, name) for name in names]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Value) and type(other) is type(self) and self._fields() == other._fields()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(map(repr, self._fields()))})"


class RequestReceived:
    """A complete request, whose body the connection has buffered.

    For a WHOLE_OR_STREAMED request, this is always the first event. It has the body if all of it arrived in the same
    read as the head. Otherwise the body is b"", and follows in the events of a streamed request.
    """

    __slots__ = ("body", "head", "stream_id")

    def __init__(self, stream_id: int, head: RequestHead, body: bytes) -> None:
        self.stream_id = stream_id
        self.head = head
        self.body = body


class RequestStarted(_Value):
    """The head of a request whose body is streamed. If there is no body, StreamEnded follows immediately."""

    __slots__ = ("head", "stream_id")
    __match_args__: ClassVar = ("stream_id", "head")

    def __init__(self, stream_id: int, head: RequestHead) -> None:
        self.stream_id = stream_id
        self.head = head


#: How much of an oversized body is kept: the length prefix of a gRPC message, and a key for the audit log.
BODY_START_BYTES: Final = 2048


class BodyTooLarge(_Value):
    """A request whose buffered body exceeded its limit. The body is discarded, and the driver must respond.

    `start` holds its first BODY_START_BYTES, or fewer if no more have arrived.
    """

    __slots__ = ("head", "start", "stream_id")
    __match_args__: ClassVar = ("stream_id", "head", "start")

    def __init__(self, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.stream_id = stream_id
        self.head = head
        self.start = start


class ResponseStarted(_Value):
    """The final head of a response. Interim (1xx) heads are dropped, and `fields` has no pseudo-headers."""

    __slots__ = ("fields", "status", "stream_id")
    __match_args__: ClassVar = ("stream_id", "status", "fields")

    def __init__(self, stream_id: int, status: int, fields: Pairs) -> None:
        self.stream_id = stream_id
        self.status = status
        self.fields = fields


class ResponseReceived:
    """A final response head together with the data and trailers from the same read.

    A client with `gathers_responses` gets this instead of ResponseStarted. Later data arrives in the usual events.
    """

    __slots__ = ("data", "fields", "flow_bytes", "status", "stream_id", "trailers")

    def __init__(self, stream_id: int, status: int, fields: Pairs) -> None:
        self.stream_id = stream_id
        self.status = status
        self.fields = fields
        self.data = b""
        self.flow_bytes = 0
        #: None until the server has ended the stream.
        self.trailers: Pairs | None = None


class DataReceived(_Value):
    """Body bytes of a streamed request or of a response.

    `flow_bytes`, which includes padding, is the amount to pass to `acknowledge`. The engine may append to the event
    before returning it.
    """

    __slots__ = ("data", "flow_bytes", "stream_id")
    __match_args__: ClassVar = ("stream_id", "data", "flow_bytes")

    def __init__(self, stream_id: int, data: bytes, flow_bytes: int) -> None:
        self.stream_id = stream_id
        self.data = data
        self.flow_bytes = flow_bytes


class StreamEnded(_Value):
    """The end of the peer's half of a stream."""

    __slots__ = ("stream_id", "trailers")
    __match_args__: ClassVar = ("stream_id", "trailers")

    def __init__(self, stream_id: int, trailers: Pairs) -> None:
        self.stream_id = stream_id
        self.trailers = trailers


class StreamReset(_Value):
    """The loss of a stream, after which calls on it have no effect.

    The peer reset it, the peer violated the protocol on it, or the connection closed.
    """

    __slots__ = ("by_peer", "error_code", "stream_id")
    __match_args__: ClassVar = ("stream_id", "error_code", "by_peer")

    def __init__(self, stream_id: int, error_code: int, by_peer: bool) -> None:
        self.stream_id = stream_id
        self.error_code = error_code
        self.by_peer = by_peer


class StreamDrained(_Value):
    """A notice that the data queued for a stream has fallen below the low-water mark, or to zero."""

    __slots__ = ("stream_id",)
    __match_args__: ClassVar = ("stream_id",)

    def __init__(self, stream_id: int) -> None:
        self.stream_id = stream_id


class GoawayReceived(_Value):
    """A GOAWAY frame: the peer will not process streams above `last_stream_id`."""

    __slots__ = ("debug", "error_code", "last_stream_id")
    __match_args__: ClassVar = ("last_stream_id", "error_code", "debug")

    def __init__(self, last_stream_id: int, error_code: int, debug: bytes) -> None:
        self.last_stream_id = last_stream_id
        self.error_code = error_code
        self.debug = debug


class ConnectionEnded(_Value):
    """The end of input. The driver should send what `take_output` returns and then close the socket.

    `error` describes the peer's protocol violation, and is empty for a graceful close.
    """

    __slots__ = ("error", "error_code")
    __match_args__: ClassVar = ("error", "error_code")

    def __init__(self, error: str, error_code: int) -> None:
        self.error = error
        self.error_code = error_code


Event = (
    RequestReceived
    | RequestStarted
    | BodyTooLarge
    | ResponseStarted
    | ResponseReceived
    | DataReceived
    | StreamEnded
    | StreamReset
    | StreamDrained
    | GoawayReceived
    | ConnectionEnded
)
