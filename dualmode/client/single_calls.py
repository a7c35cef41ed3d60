"""Does: unary calls on a connection each, for programs that make one and end, as `ctl get` does.

The HTTP/2 engine serves thousands of calls at once, and to import it takes longer than such a program runs. One call
needs little of the protocol (RFC 9113): one stream, a window that is never used up, and the server's headers only where
it gives no answer.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from dualmode.client import status
from dualmode.client.drivers.sockets import connected
from dualmode.client.request_heads import request_pairs
from dualmode.client.status import CallError
from dualmode.errors import Code, PeerError

if TYPE_CHECKING:
    import socket
    from collections.abc import Iterator

    from dualmode.client.core.link import Server, Stream
    from dualmode.client.request_heads import Metadata

_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE, _CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
#: Flags; ACK is of SETTINGS and PING.
_END_STREAM, _ACK, _END_HEADERS, _PADDED, _PRIORITY = 0x1, 0x1, 0x4, 0x8, 0x20
_INITIAL_WINDOW_SIZE: Final = 4
_FIRST_WINDOW_BYTES: Final = 65_535
_WIDEST_WINDOW_BYTES: Final = 2**31 - 1
_FRAME_BYTES: Final = 16_384
_READ_BYTES: Final = 256 * 1024
#: So does a server that wants TLS, and is asked without.
_SILENT_END: Final = "transport is closing: the server hung up without a word. Does it want https://, or a certificate?"
#: `grpc-status: 0` within a block, its name in Huffman code or not. Anything else is decoded.
_OK: Final = (bytes.fromhex("889acac8b21234da8f0130"), b"\x0bgrpc-status\x010")


def _frame(kind: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream_id.to_bytes(4, "big") + payload


_GREETING: Final = (
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    + _frame(_SETTINGS, 0, 0, _INITIAL_WINDOW_SIZE.to_bytes(2, "big") + _WIDEST_WINDOW_BYTES.to_bytes(4, "big"))
    + _frame(_WINDOW_UPDATE, 0, 0, (_WIDEST_WINDOW_BYTES - _FIRST_WINDOW_BYTES).to_bytes(4, "big"))
)


class SingleCalls:
    """What a Cluster needs of an event_loop.Link."""

    #: It keeps nothing open that could be closed.
    is_closed: Final = False

    async def unary(self, server: Server, path: str, message: bytes, metadata: Metadata, timeout: float) -> bytes:
        deadline = time.monotonic() + timeout
        head = _block(request_pairs(server.url, path, metadata, timeout))
        try:
            sock = connected(server, timeout * server.connecting_part)
        except (OSError, PeerError) as error:
            reason = status.reason_lost(error)
            raise status.lost(f"connection error: {server.url}: {reason}", may_have_left=False) from None
        with sock:
            try:
                call = _Call(sock, head, b"\0" + len(message).to_bytes(4, "big") + message, deadline)
                call.run()
            except TimeoutError:
                raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded") from None
            except OSError as error:
                raise status.lost(status.reason_lost(error), may_have_left=True) from None
        return call.answer()

    async def pause(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no loop

    async def stream(self, server: Server, path: str, metadata: Metadata, timeout: float) -> Stream:
        from dualmode.client.drivers.blocking import BlockingLink

        return await BlockingLink().stream(server, path, metadata, timeout)


class _Call:
    """One call, from the greeting to the end of the answer."""

    def __init__(self, sock: socket.socket, head: bytes, body: bytes, deadline: float) -> None:
        self._socket = sock
        self._deadline = deadline
        self._unsent = body
        #: What the server takes: of the connection and of the stream.
        self._windows = [_FIRST_WINDOW_BYTES, _FIRST_WINDOW_BYTES]
        self._initial_window_bytes = _FIRST_WINDOW_BYTES
        self._blocks: list[bytes] = []
        self._answer = bytearray()
        self._is_ended = False
        self._send(_GREETING + _frame(_HEADERS, _END_HEADERS, 1, head) + self._data())

    def run(self) -> None:
        """Raises OSError, CallError."""
        for kind, flags, stream_id, payload in self._frames():
            if kind in (_DATA, _HEADERS, _CONTINUATION, _RST_STREAM) and stream_id == 1:
                self._take(kind, flags, payload)
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                self._send(self._agreed(kind, payload) + self._data())
            elif kind == _WINDOW_UPDATE:
                self._windows[stream_id] += int.from_bytes(payload, "big")
                self._send(self._data())
            elif kind == _GOAWAY and not int.from_bytes(payload[:4], "big"):
                raise status.lost("the server is going away", may_have_left=False)
            if self._is_ended:
                return

    def answer(self) -> bytes:
        """The message. Raises CallError."""
        size = int.from_bytes(self._answer[1:5], "big")
        is_whole = len(self._answer) == 5 + size and not self._answer[0] if self._answer else False
        if is_whole and any(ok in self._blocks[-1] for ok in _OK):
            return bytes(self._answer[5:])
        from hpack import Decoder

        decoder = Decoder()
        head, *rest = [
            [(bytes(name), bytes(value)) for name, value in decoder.decode(it, raw=True)] for it in self._blocks
        ]
        http_status = int(dict(head).get(b":status", b"0"))
        error = status.from_trailers(http_status, tuple(head), tuple(rest[-1]) if rest else ())
        if error is not None:
            raise error
        if not is_whole:
            raise CallError(Code.INTERNAL, "a unary call was not answered with one message")
        return bytes(self._answer[5:])

    def _frames(self) -> Iterator[tuple[int, int, int, bytes]]:
        """Kind, flags, stream and payload of each that comes."""
        held, is_greeted = bytearray(), False
        while True:
            while len(held) < 9 or len(held) < (end := 9 + int.from_bytes(held[:3], "big")):
                self._socket.settimeout(max(self._deadline - time.monotonic(), 0.001))
                data = self._socket.recv(_READ_BYTES)
                if not data:
                    raise status.lost("transport is closing" if is_greeted else _SILENT_END, may_have_left=True)
                held += data
            yield held[3], held[4], int.from_bytes(held[5:9], "big") & _WIDEST_WINDOW_BYTES, bytes(held[9:end])
            del held[:end]
            is_greeted = True

    def _take(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _RST_STREAM:
            if not self._is_ended:
                raise status.from_reset(int.from_bytes(payload, "big"), may_have_left=True)
            return
        if kind != _CONTINUATION and flags & _PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        if kind == _DATA:
            self._answer += payload
        elif kind == _HEADERS:
            self._blocks.append(payload[5:] if flags & _PRIORITY else payload)
            self._ends_with_headers = bool(flags & _END_STREAM)
        else:
            self._blocks[-1] += payload
        if kind == _DATA:
            self._is_ended = bool(flags & _END_STREAM)
        elif flags & _END_HEADERS:
            self._is_ended = self._ends_with_headers

    def _agreed(self, kind: int, payload: bytes) -> bytes:
        """What is said to settings and pings."""
        if kind == _PING:
            return _frame(_PING, _ACK, 0, payload)
        for at in range(0, len(payload), 6):
            if int.from_bytes(payload[at : at + 2], "big") == _INITIAL_WINDOW_SIZE:
                size = int.from_bytes(payload[at + 2 : at + 6], "big")
                self._windows[1] += size - self._initial_window_bytes
                self._initial_window_bytes = size
        return _frame(_SETTINGS, _ACK, 0, b"")

    def _data(self) -> bytes:
        """As much of the request as the server takes now."""
        frames = []
        while self._unsent and (room := min(*self._windows, _FRAME_BYTES)) > 0:
            piece, self._unsent = self._unsent[:room], self._unsent[room:]
            self._windows = [window - len(piece) for window in self._windows]
            frames.append(_frame(_DATA, 0 if self._unsent else _END_STREAM, 1, piece))
        return b"".join(frames)

    def _send(self, data: bytes) -> None:
        if data:
            self._socket.settimeout(max(self._deadline - time.monotonic(), 0.001))
            self._socket.sendall(data)


def _block(pairs: list[tuple[bytes, bytes]]) -> bytes:
    """A header block (RFC 7541) of literals that nobody is to remember."""
    return b"".join(b"\0" + _string(name) + _string(value) for name, value in pairs)


def _string(data: bytes) -> bytes:
    length = len(data)
    if length < 0x7F:
        return bytes((length,)) + data
    prefix, length = bytearray((0x7F,)), length - 0x7F
    while length > 0x7F:
        prefix.append(length & 0x7F | 0x80)
        length >>= 7
    prefix.append(length)
    return bytes(prefix) + data
