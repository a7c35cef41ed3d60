"""A check that a large HPACK header block can be decoded in a short time, made without decoding it."""

from __future__ import annotations

from typing import Final

from dualmode.http.interface import ErrorCode
from dualmode.http.native.errors import Http2ConnectionError

#: A block up to this size cannot exceed either limit below, so it needs no check.
CHEAP_BLOCK_BYTES: Final = 8 * 1024
#: The Huffman-coded bytes of one block: twice the limit of a header list. Each takes about 0.3 microseconds.
_HUFFMAN_BYTES: Final = 128 * 1024
#: The limit on a block's fields times its size, because `hpack` copies the rest of the block for each literal. No list
#: within 64 KiB reaches it.
_COPIED_BYTES: Final = 64 * 1024 * 1024
#: An integer with more bits than this after its prefix exceeds any valid length or index.
_INTEGER_BITS: Final = 28


def check_cost(block: bytes) -> None:
    """Raise Http2ConnectionError if decoding `block` would take too long. Other errors are left to the decoder."""
    end = len(block)
    at = huffman_bytes = copied_bytes = 0
    while at < end:
        first = block[at]
        is_literal = first < 0x80 and first & 0xE0 != 0x20
        mask = 0x7F if first >= 0x80 else 0x3F if first >= 0x40 else 0x1F if first >= 0x20 else 0x0F
        index, at = _integer(block, at, mask)
        strings = 0 if not is_literal else 1 if index else 2
        while strings and at < end:
            strings -= 1
            is_huffman = block[at] >= 0x80
            length, at = _integer(block, at, 0x7F)
            at += length
            if is_huffman:
                huffman_bytes += length
        copied_bytes += end
        if huffman_bytes > _HUFFMAN_BYTES or copied_bytes > _COPIED_BYTES:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "header list too large")


def _integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Return the integer at offset `at` whose prefix is `mask` (RFC 7541 section 5.1), and the offset after it."""
    value = block[at] & mask
    at += 1
    continues = value == mask
    shift = 0
    while continues and at < len(block):
        if shift > _INTEGER_BITS:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, "header block: an integer is too long")
        value += (block[at] & 0x7F) << shift
        continues = block[at] >= 0x80
        shift += 7
        at += 1
    return value, at
