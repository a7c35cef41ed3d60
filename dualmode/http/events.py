"""Decides: what an HTTP connection tells its driver.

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
    """A whole request (body gathered by the connection).

    Of a request that is WHOLE_OR_STREAMED it is the first event: with the body when the read that brought the head has
    brought all of it, else with b"" in its place, and the body follows in events as of a streamed one.
    """

    __slots__ = ("body", "head", "stream_id")

    def __init__(self, stream_id: int, head: RequestHead, body: bytes) -> None:
        self.stream_id = stream_id
        self.head = head
        self.body = body


class RequestStarted(_Value):
    """A request whose body is streamed. A request without body is followed by StreamEnded at once."""

    __slots__ = ("head", "stream_id")
    __match_args__: ClassVar = ("stream_id", "head")

    def __init__(self, stream_id: int, head: RequestHead) -> None:
        self.stream_id = stream_id
        self.head = head


#: How much is kept of a body that is dropped: a gRPC message says its size there.
BODY_START_BYTES: Final = 5


class BodyTooLarge(_Value):
    """A gathered body went over its limit. All of it is dropped but its first bytes; the driver answers.

    `start` has BODY_START_BYTES, or fewer where no more have come.
    """

    __slots__ = ("head", "start", "stream_id")
    __match_args__: ClassVar = ("stream_id", "head", "start")

    def __init__(self, stream_id: int, head: RequestHead, start: bytes) -> None:
        self.stream_id = stream_id
        self.head = head
        self.start = start


class ResponseStarted(_Value):
    """Client role: a final response head (1xx are dropped). `fields` has no pseudo-headers."""

    __slots__ = ("fields", "status", "stream_id")
    __match_args__: ClassVar = ("stream_id", "status", "fields")

    def __init__(self, stream_id: int, status: int, fields: Pairs) -> None:
        self.stream_id = stream_id
        self.status = status
        self.fields = fields


class ResponseReceived:
    """Client role, where responses are gathered: a final response head with everything behind it that came in the same
    read. What comes later follows in the other events."""

    __slots__ = ("data", "fields", "flow_bytes", "status", "stream_id", "trailers")

    def __init__(self, stream_id: int, status: int, fields: Pairs) -> None:
        self.stream_id = stream_id
        self.status = status
        self.fields = fields
        self.data = b""
        self.flow_bytes = 0
        #: None while the server has not ended the stream.
        self.trailers: Pairs | None = None


class DataReceived(_Value):
    """Body bytes of a streamed request or a response. `flow_bytes` (padding included) is what `acknowledge` takes. Not
    frozen: one is made for every message of a stream, and it may grow before anybody sees it."""

    __slots__ = ("data", "flow_bytes", "stream_id")
    __match_args__: ClassVar = ("stream_id", "data", "flow_bytes")

    def __init__(self, stream_id: int, data: bytes, flow_bytes: int) -> None:
        self.stream_id = stream_id
        self.data = data
        self.flow_bytes = flow_bytes


class StreamEnded(_Value):
    """The peer has said all it wants to say on this stream."""

    __slots__ = ("stream_id", "trailers")
    __match_args__: ClassVar = ("stream_id", "trailers")

    def __init__(self, stream_id: int, trailers: Pairs) -> None:
        self.stream_id = stream_id
        self.trailers = trailers


class StreamReset(_Value):
    """The stream is gone: reset by the peer, or by us because the peer broke the protocol on it, or lost with the
    connection. After it no call on this stream has an effect."""

    __slots__ = ("by_peer", "error_code", "stream_id")
    __match_args__: ClassVar = ("stream_id", "error_code", "by_peer")

    def __init__(self, stream_id: int, error_code: int, by_peer: bool) -> None:
        self.stream_id = stream_id
        self.error_code = error_code
        self.by_peer = by_peer


class StreamDrained(_Value):
    """What was queued for this stream has fallen below the low-water mark."""

    __slots__ = ("stream_id",)
    __match_args__: ClassVar = ("stream_id",)

    def __init__(self, stream_id: int) -> None:
        self.stream_id = stream_id


class GoawayReceived(_Value):
    """The peer opens or accepts no further streams above `last_stream_id`."""

    __slots__ = ("debug", "error_code", "last_stream_id")
    __match_args__: ClassVar = ("last_stream_id", "error_code", "debug")

    def __init__(self, last_stream_id: int, error_code: int, debug: bytes) -> None:
        self.last_stream_id = last_stream_id
        self.error_code = error_code
        self.debug = debug


class ConnectionEnded(_Value):
    """Nothing more will be read. Send what `take_output` gives, then close. `error` says what the peer did wrong, or
    is empty for an orderly end."""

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
