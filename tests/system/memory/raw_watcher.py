"""A gRPC watch client that reads only when it is told to, and is cheap enough to run by the hundred."""

import asyncio
import struct

import hpack

from dualmode.api import etcdserverpb as pb
from dualmode.rpc.grpc.framing import PREFIX_BYTES, frame

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEAD = {
    ":method": "POST",
    ":scheme": "http",
    ":authority": "localhost",
    ":path": "/etcdserverpb.Watch/Watch",
    "content-type": "application/grpc",
}
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_FRAME_HEAD = struct.Struct(">IBI")
#: The stream's credit is returned in steps of this size, out of a window of 64 KiB.
_CREDIT_BYTES = 16 * 1024


def _frame(kind, flags, stream_id, payload=b""):
    return _FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream_id) + payload


class RawWatcher:
    """One watch on a connection of its own. `revisions` has those of the events that it has read."""

    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer
        self._body, self._uncredited_bytes = bytearray(), 0
        self.revisions = []

    @classmethod
    async def open(cls, port, **create_request):
        """Connect, and request a watch without waiting for its confirmation."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        request = frame(pb.WatchRequest(create_request=create_request).SerializeToString())
        writer.write(
            _PREFACE
            + _frame(_SETTINGS, 0, 0)
            + _frame(_WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4))
            + _frame(_HEADERS, _END_HEADERS, 1, hpack.Encoder().encode(_HEAD))
            + _frame(_DATA, 0, 1, request)
        )
        return cls(reader, writer)

    async def read(self):
        """Return the next response, which must not end the watch."""
        while len(self._body) < (end := PREFIX_BYTES + int.from_bytes(self._body[1:PREFIX_BYTES])):
            await self._read_frame()
        response = pb.WatchResponse.FromString(bytes(self._body[PREFIX_BYTES:end]))
        del self._body[:end]
        assert not response.canceled, response
        self.revisions += [event.kv.mod_revision for event in response.events]
        return response

    async def read_until(self, revision):
        """Read until an event of at least `revision` has arrived."""
        while not self.revisions or self.revisions[-1] < revision:
            await self.read()

    def grant(self, size_bytes):
        """Let the server send `size_bytes` more."""
        self._writer.write(_frame(_WINDOW_UPDATE, 0, 1, size_bytes.to_bytes(4)))

    async def _read_frame(self):
        first, flags, _ = _FRAME_HEAD.unpack(await self._reader.readexactly(_FRAME_HEAD.size))
        kind, payload = first & 0xFF, await self._reader.readexactly(first >> 8)
        assert kind != _RESET, "the stream was reset"
        assert not (kind == _HEADERS and flags & _END_STREAM), f"the stream has ended: {payload}"
        if kind in (_SETTINGS, _PING) and not flags & _ACK:
            self._writer.write(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
        elif kind == _DATA:
            self._body += payload
            self._uncredited_bytes += len(payload)
        if self._uncredited_bytes >= _CREDIT_BYTES:
            self.grant(self._uncredited_bytes)
            self._uncredited_bytes = 0

    async def close(self):
        self._writer.transport.abort()
        await self._writer.wait_closed()
