"""The sending side of a stream to a peer."""

from __future__ import annotations

from typing import Final

from dualmode.edge.connection import Connection
from dualmode.http.routing import Link
from dualmode.peer.append_stream import AppendEncoder, EntryBlocks
from dualmode.peer.message_stream import MessageEncoder
from dualmode.raft import Message

#: The stream types, as they appear in the request path.
MESSAGE: Final = "message"
APPEND: Final = "msgapp"


class OutboundStream:
    """The unending response to a peer's stream request.

    Messages are dropped while more than `unsent_bytes` are waiting for the peer to read them.
    """

    __slots__ = ("_unsent_bytes", "encoder", "link", "stream_id")

    def __init__(self, link: Link, stream_id: int, kind: str, blocks: EntryBlocks, unsent_bytes: int) -> None:
        self._unsent_bytes = unsent_bytes
        self.link: Connection | Link = link
        self.stream_id = stream_id
        self.encoder: AppendEncoder | MessageEncoder = AppendEncoder(blocks) if kind == APPEND else MessageEncoder()

    def send(self, messages: list[Message]) -> int:
        """Send `messages` and return their encoded size, or 0 if they were dropped because the peer is not reading."""
        if self.link.unsent_bytes(self.stream_id) > self._unsent_bytes:
            return 0
        encoder = self.encoder
        data = b"".join([encoder.encode(message) for message in messages])
        self.link.send_data(self.stream_id, data)
        return len(data)

    def send_heartbeat(self) -> None:
        """Send a link heartbeat, unless data is already waiting."""
        if not self.link.unsent_bytes(self.stream_id):
            self.link.send_data(self.stream_id, self.encoder.heartbeat)

    def close(self) -> None:
        """End the stream, because it has been replaced or the peer has been removed."""
        self.link.end_stream(self.stream_id)
