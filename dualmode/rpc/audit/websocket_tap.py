"""A passive reader of the WebSocket frames that a proxy relays between a client and a member."""

from __future__ import annotations

from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.events import Message


class WebSocketTap:
    """The two directions of one WebSocket."""

    def __init__(self) -> None:
        self._requests = Connection(ConnectionType.SERVER)
        self._responses = Connection(ConnectionType.CLIENT)

    def from_client(self, data: bytes) -> bytes:
        """Return the message payload in bytes that the client sent."""
        return _payload(self._requests, data)

    def from_server(self, data: bytes) -> bytes:
        """Return the message payload in bytes that the member sent."""
        return _payload(self._responses, data)


def _payload(frames: Connection, data: bytes) -> bytes:
    if frames.state is not ConnectionState.OPEN:
        return b""
    frames.receive_data(data)
    parts: list[bytes] = []
    for event in frames.events():
        if isinstance(event, Message):
            parts.append(event.data.encode() if isinstance(event.data, str) else event.data)
            parts.append(b"\n" if event.message_finished else b"")
    return b"".join(parts)
