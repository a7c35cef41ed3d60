"""Feeding a stream to its decoder in chunks."""

from collections.abc import Sequence
from typing import Protocol

from dualmode.raft import Message


class Decoder(Protocol):
    def feed(self, data: bytes) -> list[Message]: ...


def fed(decoder: Decoder, data: bytes, sizes: Sequence[int]) -> list[Message]:
    """Feed the data to a decoder in chunks that cycle through these sizes, and return the messages."""
    found: list[Message] = []
    at = turn = 0
    while at < len(data):
        size = sizes[turn % len(sizes)]
        found += decoder.feed(data[at : at + size])
        at, turn = at + size, turn + 1
    return found
