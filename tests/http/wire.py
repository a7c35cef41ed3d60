"""Hand-built HTTP/2 frames for tests, so that a bug in dualmode's frame code cannot hide itself.

`Wire` acts as the client of a server connection. It feeds frames, responds to the requests that the server delivers,
and records the events and output.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import hpack

from dualmode.http.engines import ENGINES
from dualmode.http.interface import (
    BodyTooLarge,
    ConnectionEnded,
    DataReceived,
    Event,
    Fields,
    RequestReceived,
    StreamEnded,
)
from dualmode.http.options import Http2Options
from dualmode.runtime.memory_budget import Account

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM = ACK = 1
END_HEADERS = 4
PADDED = 8
WITH_PRIORITY = 0x20

HEAD = Fields((b":status", b"200"), (b"content-type", b"application/grpc"))
TRAILERS = Fields((b"grpc-status", b"0"), (b"grpc-message", b""))
PSEUDO = ((b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"here"), (b":path", b"/svc/Call"))


@dataclass(frozen=True)
class Frame:
    kind: int
    flags: int
    stream_id: int
    payload: bytes

    @property
    def code(self) -> int:
        """The error code of RST_STREAM or GOAWAY."""
        offset = 4 if self.kind == GOAWAY else 0
        return int.from_bytes(self.payload[offset : offset + 4], "big")


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream_id.to_bytes(4, "big") + payload


def parse_frames(data: bytes) -> list[Frame]:
    """Split output into frames. It must end at a frame boundary."""
    frames = []
    while data:
        size = int.from_bytes(data[:3], "big")
        stream_id = int.from_bytes(data[5:9], "big") & 0x7FFFFFFF
        assert len(data) >= 9 + size, "output ends within a frame"
        frames.append(Frame(data[3], data[4], stream_id, data[9 : 9 + size]))
        data = data[9 + size :]
    return frames


def literal(name: bytes, value: bytes, first: int = 0) -> bytes:
    """Return a literal field with a new name. Both lengths must be below 127."""
    return bytes((first, len(name))) + name + bytes((len(value),)) + value


def block(*pairs: tuple[bytes, bytes]) -> bytes:
    return b"".join(literal(name, value) for name, value in pairs)


def headers(stream_id: int, *pairs: tuple[bytes, bytes], end: bool = True, pseudo: Any = PSEUDO) -> bytes:
    """Return the HEADERS frame of a request."""
    return frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), stream_id, block(*pseudo, *pairs))


def trailers(stream_id: int, *pairs: tuple[bytes, bytes], end: bool = True) -> bytes:
    return headers(stream_id, *pairs, end=end, pseudo=())


def data(stream_id: int, payload: bytes = b"", end: bool = False) -> bytes:
    return frame(DATA, END_STREAM if end else 0, stream_id, payload)


def settings(*values: tuple[int, int]) -> bytes:
    payload = b"".join(name.to_bytes(2, "big") + value.to_bytes(4, "big") for name, value in values)
    return frame(SETTINGS, 0, 0, payload)


def u32(number: int) -> bytes:
    return number.to_bytes(4, "big")


def reset(stream_id: int, code: int = 8) -> bytes:
    return frame(RST_STREAM, 0, stream_id, u32(code))


def window_update(stream_id: int, increment: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream_id, u32(increment))


def priority(stream_id: int, dependency: int = 0) -> bytes:
    return frame(PRIORITY, 0, stream_id, u32(dependency) + b"\x0f")


#: A call whose body is still to come, and a ping.
OPEN = headers(1, end=False)
PING_FRAME = frame(PING, 0, 0, bytes(8))


class Wire:
    """A scripted client for one server connection."""

    def __init__(
        self,
        engine: str = "native",
        body_limit: int = 1 << 20,
        options: Http2Options | None = None,
        auto_respond: bool = True,
        handshake: bool = True,
        account: Account | None = None,
        waits_indefinitely: bool = False,
    ) -> None:
        self.server = ENGINES[engine].server(lambda head: body_limit, options or Http2Options())
        self.auto_respond = auto_respond
        self.events: list[Event] = []
        self.frames: list[Frame] = []
        self.response_body = b"\0\0\0\0\x02hi"
        self.now = 0.0
        if account is not None:
            self.server.use_budget(account, lambda path: waits_indefinitely)
        self.server.start(self.now)
        if handshake:
            self.feed(PREFACE + settings() + frame(SETTINGS, ACK, 0))
            self.frames.clear()

    def feed(self, *frames: bytes) -> list[Event]:
        """Pass frames to the server in one read, respond to its requests, and return the events."""
        events = self.server.receive(b"".join(frames), self.now)
        self._handle(events)
        return events

    def feed_separately(self, frames: Iterable[bytes]) -> None:
        """Pass each frame to the server in a separate read."""
        for encoded in frames:
            self.feed(encoded)

    def tick(self, now: float) -> list[Event]:
        self.now = now
        events = self.server.tick(now)
        self._handle(events)
        return events

    def collect(self) -> list[Frame]:
        """Return all frames that the server has sent since the last call."""
        self.frames.extend(parse_frames(self.server.take_output()))
        frames, self.frames = self.frames, []
        return frames

    def _handle(self, events: list[Event]) -> None:
        self.events.extend(events)
        for event in events:
            if isinstance(event, DataReceived):
                self.server.acknowledge(event.stream_id, event.flow_bytes)
            elif self.auto_respond and isinstance(event, (RequestReceived, StreamEnded, BodyTooLarge)):
                self.server.respond(event.stream_id, HEAD, self.response_body, TRAILERS)
        self.frames.extend(parse_frames(self.server.take_output()))

    def of_kind(self, kind: int) -> list[Frame]:
        return [sent for sent in self.frames if sent.kind == kind]

    def events_of(self, kind: type) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    @property
    def ended(self) -> ConnectionEnded | None:
        found = self.events_of(ConnectionEnded)
        return found[0] if found else None


def decode_blocks(frames: Iterable[Frame]) -> list[list[tuple[bytes, bytes]]]:
    """Return the header lists of HEADERS and CONTINUATION frames, decoded in order."""
    decoder = hpack.Decoder()
    lists, fragments = [], b""
    for sent in frames:
        if sent.kind in (HEADERS, CONTINUATION):
            fragments += sent.payload
            if sent.flags & END_HEADERS:
                lists.append([tuple(pair) for pair in decoder.decode(fragments, raw=True)])
                fragments = b""
    return lists
