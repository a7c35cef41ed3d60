"""Decides: gRPC's length-prefixed messages: one flag byte, four bytes of length, the message.

The bounds are checked on the prefix, before anything is gathered or decompressed. Texts are grpc-go's.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final

from dualmode.errors import Code, RpcError

PREFIX_BYTES: Final = 5
_PREFIX: Final = struct.Struct(">BI")
#: (flag, length of the message) at an offset.
_read_prefix: Final[Callable[[bytes | bytearray, int], tuple[int, int]]] = _PREFIX.unpack_from
_GZIP_WINDOW: Final = 16 + zlib.MAX_WBITS

_INCOMPLETE: Final = RpcError(Code.INTERNAL, "grpc: the request ends in the middle of a message")
_NO_MESSAGE: Final = RpcError(Code.UNIMPLEMENTED, "grpc: the request contains no message, but the method requires one")
_SECOND_MESSAGE: Final = RpcError(
    Code.UNIMPLEMENTED, "grpc: the request contains more than the one message that the method accepts"
)
_FLAG_WITHOUT_ENCODING: Final = RpcError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")


def prefix(size_bytes: int) -> bytes:
    """What stands in front of a message that is not compressed. The flag is 0: all five bytes are the length."""
    return size_bytes.to_bytes(PREFIX_BYTES, "big")


def frame(message: bytes) -> bytes:
    """The message with its prefix, not compressed."""
    return len(message).to_bytes(PREFIX_BYTES, "big") + message


def frames_around(head: bytes, middles: Sequence[bytes], tail: bytes) -> bytes:
    """Messages that differ in their middle only, and not in its length, each with its prefix, behind each other. It is
    one call of C for however many: what makes a thousand watchers cheap."""
    start = _PREFIX.pack(0, len(head) + len(middles[0]) + len(tail)) + head
    return start + (tail + start).join(middles) + tail


class SharedMessage:
    """A message for many, who hear the same but for its middle: an id of their own. Those who follow upon each other
    mostly have the same ids, since clients count from the same number on, and then get the very same bytes."""

    __slots__ = ("_frames", "_middles", "head", "tail")

    def __init__(self, head: bytes, tail: bytes) -> None:
        self.head = head
        self.tail = tail
        self._middles: list[list[bytes]] = []
        self._frames = b""

    def frames_for(self, middles: list[list[bytes]]) -> bytes:
        """It with each of these middles, framed, behind each other. They come from `by_length`, and do not change."""
        if middles is not self._middles and middles != self._middles:
            frames = [frames_around(self.head, alike, self.tail) for alike in middles]
            self._frames = frames[0] if len(frames) == 1 else b"".join(frames)
            self._middles = middles
        return self._frames


def unframed(data: bytes) -> Iterator[bytes]:
    """The messages of frames of our own making: whole ones, not compressed."""
    start = 0
    while start < len(data):
        end = start + PREFIX_BYTES + _read_prefix(data, start)[1]
        yield data[start + PREFIX_BYTES : end]
        start = end


def by_length(fields: Iterable[bytes]) -> list[list[bytes]]:
    """Fields of one length together, as `frames_around` takes them."""
    found: dict[int, list[bytes]] = {}
    for field in fields:
        found.setdefault(len(field), []).append(field)
    alike = list(found.values())
    return _alone(alike[0][0]) if len(alike) == 1 and len(alike[0]) == 1 else alike


@lru_cache(maxsize=1024)
def _alone(field: bytes) -> list[list[bytes]]:
    """One list for all who have this field and no other: so that they are alike is seen at once."""
    return [[field]]


def too_large(size_bytes: int, limit_bytes: int) -> RpcError:
    """What the sender of too large a message is told."""
    return RpcError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size_bytes} vs. {limit_bytes})")


def refusal_of_size(start: bytes, limit_bytes: int) -> RpcError:
    """For a body that was dropped because no message within the limit fills it: its first bytes say the size."""
    length = _read_prefix(start, 0)[1] if len(start) >= PREFIX_BYTES else limit_bytes + 1
    return too_large(length, limit_bytes) if length > limit_bytes else _SECOND_MESSAGE


def check_encoding(encoding: bytes | None) -> None:
    """Raises UNIMPLEMENTED for a `grpc-encoding` that we cannot undo. Messages that do not use it are no matter."""
    if encoding not in (None, b"identity", b"gzip"):
        name = encoding.decode("latin-1")
        raise RpcError(Code.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{name}"')


def _inflate(data: bytes, encoding: bytes | None, limit_bytes: int) -> bytes:
    """A gzip member, never unpacked beyond the limit."""
    check_encoding(encoding)
    if encoding != b"gzip":
        raise _FLAG_WITHOUT_ENCODING
    inflater = zlib.decompressobj(_GZIP_WINDOW)
    try:
        message = inflater.decompress(data, limit_bytes + 1)
    except zlib.error as error:
        raise RpcError(Code.INTERNAL, f"grpc: failed to decompress the received message: {error}") from None
    if len(message) > limit_bytes:
        raise RpcError(
            Code.RESOURCE_EXHAUSTED,
            f"grpc: received message after decompression larger than max ({len(message)} vs. {limit_bytes})",
        )
    if not inflater.eof:
        raise RpcError(Code.INTERNAL, "grpc: failed to decompress the received message: unexpected EOF")
    return message


def only_message(body: bytes, encoding: bytes | None, limit_bytes: int) -> bytes:
    """The one message of a whole request body. Raises `RpcError`."""
    size = len(body) - PREFIX_BYTES
    if size < 0:
        raise _INCOMPLETE if body else _NO_MESSAGE
    flag, length = _read_prefix(body, 0)
    if length > limit_bytes:
        raise too_large(length, limit_bytes)
    if length != size:
        raise _INCOMPLETE if length > size else _SECOND_MESSAGE
    return _content(flag, body[PREFIX_BYTES:], encoding, limit_bytes)


def _content(flag: int, data: bytes, encoding: bytes | None, limit_bytes: int) -> bytes:
    if flag == 0:
        return data
    if flag == 1:
        return _inflate(data, encoding, limit_bytes)
    raise RpcError(Code.INTERNAL, f"grpc: received unexpected payload format {flag}")


class Unframer:
    """Messages out of a body that comes in pieces, cut anywhere.

    Bytes are kept as they came and taken apart when somebody asks, so that a flood of empty messages costs no more
    memory than the flow-control window it came through.
    """

    __slots__ = ("_buffer", "_encoding", "_limit_bytes")

    def __init__(self, encoding: bytes | None, limit_bytes: int) -> None:
        self._buffer = bytearray()
        self._encoding = encoding
        self._limit_bytes = limit_bytes

    def feed(self, data: bytes) -> None:
        """More of the body."""
        self._buffer += data

    @property
    def buffered_bytes(self) -> int:
        """What was fed and not yet taken."""
        return len(self._buffer)

    def whole(self, data: bytes) -> list[bytes]:
        """The messages of a piece of the body that is nothing but whole, plain messages; none for any other piece,
        which is then to be fed. Only while nothing is buffered."""
        found: list[bytes] = []
        position, end = 0, len(data)
        while end - position >= PREFIX_BYTES:
            flag, length = _read_prefix(data, position)
            position += PREFIX_BYTES
            if flag or length > self._limit_bytes or position + length > end:
                return []
            found.append(data[position : position + length])
            position += length
        return found if position == end else []

    def take(self) -> bytes | None:
        """The next message, None if more has to come first. Raises `RpcError`; after that the body is of no use."""
        buffer = self._buffer
        if len(buffer) < PREFIX_BYTES:
            return None
        flag, length = _read_prefix(buffer, 0)
        if length > self._limit_bytes:
            raise too_large(length, self._limit_bytes)
        end = PREFIX_BYTES + length
        if len(buffer) < end:
            return None
        with memoryview(buffer) as view:
            data = bytes(view[PREFIX_BYTES:end])
        del buffer[:end]
        return _content(flag, data, self._encoding, self._limit_bytes)

    def lend(self, least_bytes: int) -> bytearray | None:
        """A plain message of at least so many bytes that is all there is, as the buffer itself: to copy a hundred
        megabytes takes 50 ms. None: `take` has what there is."""
        buffer = self._buffer
        if len(buffer) < least_bytes + PREFIX_BYTES:
            return None
        flag, length = _read_prefix(buffer, 0)
        if flag or len(buffer) != length + PREFIX_BYTES or length > self._limit_bytes:
            return None
        self._buffer = bytearray()
        del buffer[:PREFIX_BYTES]  # its beginning moves, and nothing else does
        return buffer

    def check_end(self) -> None:
        """The body is complete: raises `RpcError` when a message is not."""
        if self._buffer:
            raise _INCOMPLETE
