"""The codec of the general message stream (etcd rafthttp `message`): messages prefixed with an 8-byte length."""

from __future__ import annotations

from typing import Final

from dualmode.errors import PeerError, UnknownMessageError
from dualmode.peer.codec import PEER_MESSAGE_BYTES, decode_message, encode_message
from dualmode.raft import Message, MessageType

_LENGTH: Final = 8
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
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes, skipping link heartbeats and unknown types. Raises `PeerError`."""
        buffer = self._buffer
        buffer += data
        found: list[Message] = []
        position, end = 0, len(buffer)
        while end - position >= _LENGTH:
            size = int.from_bytes(buffer[position : position + _LENGTH], "big")
            if size > PEER_MESSAGE_BYTES:
                raise PeerError(f"a message of {size} bytes exceeds the limit of {PEER_MESSAGE_BYTES}")
            start = position + _LENGTH
            if end - start < size:
                break
            position = start + size
            try:
                message = decode_message(bytes(buffer[start:position]))
            except UnknownMessageError:
                continue
            if message.type is MessageType.SNAPSHOT:
                raise PeerError("unexpected MsgSnap on a stream, which cannot carry the database")
            if message.type is not MessageType.HEARTBEAT or message.to or message.sender:
                found.append(message)
        if position:
            del buffer[:position]
        return found
