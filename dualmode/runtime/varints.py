"""Protobuf's variable-length integers, as used in key-value pairs, leases and WAL records.

The common lengths (revisions, indexes, checksums) are unrolled, because a loop costs a microsecond per number.
"""

from __future__ import annotations

from typing import Final

_UINT64: Final = (1 << 64) - 1


def _encode(number: int) -> bytes:
    number &= _UINT64  # A negative int64 takes ten bytes, in two's complement.
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


_BYTES: Final = tuple(bytes((number,)) for number in range(0x100))
#: The encoding of the 14 low bits of a longer number: two bytes that both have the continuation bit.
LOW_BITS: Final = tuple([low + high for high in _BYTES[0x80:] for low in _BYTES[0x80:]])
#: The encodings of numbers below 16,384, which covers nearly every length, version and early revision.
SMALL: Final = _BYTES[:0x80] + tuple([low + high for high in _BYTES[1:0x80] for low in _BYTES[0x80:]])


def varint(number: int) -> bytes:
    """Encode an int64 or uint64 as a protobuf varint."""
    if 0 <= number < 0x4000:
        return SMALL[number]
    if 0 < number < 0x1000_0000:
        return LOW_BITS[number & 0x3FFF] + SMALL[number >> 14]
    if 0 < number < 0x400_0000_0000:  # Checksums.
        return LOW_BITS[number & 0x3FFF] + LOW_BITS[number >> 14 & 0x3FFF] + SMALL[number >> 28]
    return _encode(number)


def read_varint(data: bytes, position: int) -> tuple[int, int]:
    """Decode the varint at `position` and return its value and the position after it.

    As in protobuf, bits beyond the 64th are dropped. Raises `IndexError` if the varint is truncated or longer than
    ten bytes.
    """
    first = data[position]
    if first < 0x80:
        return first, position + 1
    second = data[position + 1]
    if second < 0x80:
        return first & 0x7F | second << 7, position + 2
    number = shift = 0
    while True:
        byte = data[position]
        position += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (number & _UINT64 if shift == 63 else number), position
        shift += 7
        if shift > 63:
            raise IndexError("a varint is longer than ten bytes")
