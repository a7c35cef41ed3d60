"""A sans-I/O gRPC client connection that sends the same kinds of frames as grpc-go, the library of etcd's client.

Two things that grpc-go does cost a server a noticeable part of a small request, so a realistic load includes them.
Every call has a different `grpc-timeout`, which goes into the HPACK table and so changes every header block. And a
response is followed by a PING that estimates the bandwidth, unless one is still in flight.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from hpack.hpack import encode_integer
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH

from benchmarks.load.http2 import Connection, frame

Header = tuple[bytes, bytes]

_PING, _WINDOW_UPDATE, _ACK = 6, 8, 1
_BDP_PING: Final = frame(_PING, 0, 0, bytes((2, 4, 16, 16, 9, 14, 7, 7)))
_TABLE_BYTES: Final = 4096
_FIRST_DYNAMIC_INDEX: Final = 62
#: `:method: POST`, `:scheme: http` and `:scheme: https` in HPACK's static table.
_POST, _HTTP, _HTTPS = b"\x83", b"\x86", b"\x87"
_HUFFMAN: Final = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)


class GoLikeConnection(Connection):
    """A connection whose calls exchange complete protobuf messages."""

    def __init__(self, authority: str, has_tls: bool = True, token: str = "") -> None:
        super().__init__()
        self._static_fields = _POST + (_HTTPS if has_tls else _HTTP)
        self._fields: tuple[Header, ...] = (
            (b":authority", authority.encode()),
            (b"content-type", b"application/grpc"),
            (b"user-agent", b"grpc-go/1.59.0"),
            (b"te", b"trailers"),
            *([(b"token", token.encode())] if token else []),
        )
        self._random = Random(0)
        #: For each field in the HPACK table, how many fields and bytes had been inserted before it.
        self._table: dict[Header, tuple[int, int]] = {}
        self._inserted = self._inserted_bytes = 0
        self._is_ping_in_flight = False
        self._partial: dict[int, bytes] = {}

    def call(self, method: str, request: Any, is_streaming: bool = False) -> int:
        """Start a call of `method`, such as "KV/Put", and return its stream ID."""
        fields = [(b":path", b"/etcdserverpb." + method.encode()), *self._fields]
        if not is_streaming:
            fields.append((b"grpc-timeout", b"%du" % (59_999_000 + self._random.randrange(1000))))
        fields.append((b"client-api-version", b"3.5"))
        header_block = self._static_fields + b"".join(map(self._encode, fields))
        return self.request(header_block, _framed(request), end=not is_streaming)

    def send_message(self, stream: int, request: Any) -> None:
        """Send another request on a streaming call."""
        self.send(stream, _framed(request))

    def messages(self, data: bytes) -> list[tuple[int, bytes | None]]:
        """Process received bytes and return (stream ID, message) pairs. The message is None at the end of a stream."""
        found: list[tuple[int, bytes | None]] = []
        for stream, chunk in self.receive(data):
            if chunk is None:
                found.append((stream, None))
                continue
            if not self._is_ping_in_flight:
                self._is_ping_in_flight = True
                self._acknowledge_connection()
                self.output += _BDP_PING
            buffer, start = self._partial.pop(stream, b"") + chunk, 0
            while len(buffer) >= (end := start + 5 + int.from_bytes(buffer[start + 1 : start + 5], "big")):
                found.append((stream, buffer[start + 5 : end]))
                start = end
            if start < len(buffer):
                self._partial[stream] = buffer[start:]
        return found

    def _acknowledge_connection(self) -> None:
        if received := self._received_bytes.pop(0, 0):
            self.output += frame(_WINDOW_UPDATE, 0, 0, received.to_bytes(4, "big"))

    def _control(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == _PING and flags & _ACK:
            self._is_ping_in_flight = False
        super()._control(kind, flags, stream, payload)

    def _encode(self, field: Header) -> bytes:
        """Return the field's table index if it has not been evicted, and otherwise a literal that inserts it."""
        index = self._index_of(field)
        if index:
            return _integer(index, 7, 0x80)
        name, value = field
        name_index = self._index_of((name, b""))
        self._table[field] = self._table[name, b""] = self._inserted, self._inserted_bytes
        self._inserted += 1
        self._inserted_bytes += len(name) + len(value) + 32
        return _integer(name_index, 6, 0x40) + (b"" if name_index else _string(name)) + _string(value)

    def _index_of(self, field: Header) -> int:
        position = self._table.get(field)
        if position is None or self._inserted_bytes - position[1] > _TABLE_BYTES:
            return 0
        return _FIRST_DYNAMIC_INDEX + self._inserted - 1 - position[0]


def _framed(request: Any) -> bytes:
    data = request.SerializeToString()
    return b"\0" + len(data).to_bytes(4, "big") + data


def _integer(number: int, bits: int, flags: int) -> bytes:
    encoded = encode_integer(number, bits)
    encoded[0] |= flags
    return bytes(encoded)


def _string(text: bytes) -> bytes:
    coded = _HUFFMAN.encode(text)
    return _integer(len(coded), 7, 0x80) + coded
