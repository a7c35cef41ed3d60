"""Feeding a stream to its decoder in chunks."""

from collections.abc import Sequence
from typing import Protocol

from dualmode.raft import Message


class Decoder(Protocol):
    def feed(self, data: bytes) -> list[Message]: ...


def feed_in_chunks(decoder: Decoder, data: bytes, sizes: Sequence[int]) -> list[Message]:
    """Feed the data to a decoder in chunks that cycle through these sizes, and return the messages."""
    messages: list[Message] = []
    offset = step = 0
    while offset < len(data):
        size = sizes[step % len(sizes)]
        messages += decoder.feed(data[offset : offset + size])
        offset, step = offset + size, step + 1
    return messages
