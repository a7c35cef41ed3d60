"""The codec of the general message stream (etcd rafthttp `message`): messages prefixed with an 8-byte length."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

from dualmode.errors import PeerError, UnknownMessageError
from dualmode.peer.codec import PEER_MESSAGE_BYTES, decode_message, encode_message
from dualmode.raft import Message, MessageType

_LENGTH: Final = 8
_read_length: Final[Callable[[bytes, int], tuple[int]]] = struct.Struct(">Q").unpack_from
_BEAT: Final = encode_message(Message(MessageType.HEARTBEAT))
#: The link heartbeat, which only shows that the connection is alive.
HEARTBEAT: Final = len(_BEAT).to_bytes(_LENGTH, "big") + _BEAT


class MessageEncoder:
    """The encoder of one message stream."""

    heartbeat = HEARTBEAT

    def encode(self, message: Message) -> bytes:
        """Encode `message` with its length prefix."""
        encoded = encode_message(message)
        return len(encoded).to_bytes(_LENGTH, "big") + encoded


class MessageDecoder:
    """An incremental decoder of one message stream."""

    def __init__(self) -> None:
        #: An incomplete message, and the size at which it can be examined again.
        self._buffer = bytearray()
        self._needed_bytes = _LENGTH
        #: The context of the last link heartbeat that had one (`space_report.py`).
        self.link_context = b""

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes, skipping link heartbeats and unknown types. Raises `PeerError`."""
        buffer = self._buffer
        if buffer:
            buffer += data
            if len(buffer) < self._needed_bytes:
                return []
            data = bytes(buffer)
            buffer.clear()
        found: list[Message] = []
        position, end = 0, len(data)
        self._needed_bytes = _LENGTH
        while end - position >= _LENGTH:
            size = _read_length(data, position)[0]
            if size > PEER_MESSAGE_BYTES:
                raise PeerError(f"a message of {size} bytes exceeds the limit of {PEER_MESSAGE_BYTES}")
            start = position + _LENGTH
            if end - start < size:
                self._needed_bytes = _LENGTH + size
                break
            position = start + size
            try:
                message = decode_message(data[start:position])
            except UnknownMessageError:
                continue
            if message.type is MessageType.SNAPSHOT:
                raise PeerError("unexpected MsgSnap on a stream, which cannot carry the database")
            if message.type is not MessageType.HEARTBEAT or message.to or message.sender:
                found.append(message)
            elif message.context:
                self.link_context = message.context
        if position < end:
            buffer += data[position:]
        return found
