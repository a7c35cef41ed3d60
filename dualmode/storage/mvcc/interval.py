"""The interval of keys that a request's key and range end denote."""

from __future__ import annotations

from typing import Final

FROM_KEY: Final = b"\x00"


def interval(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Return the half-open interval [low, high) of keys, with None as `high` if it is unbounded.

    An empty `range_end` denotes the key alone, and the single byte 0x00 all keys from `key` on. Any other value denotes
    [key, range_end), which is empty unless `range_end` is above `key`.
    """
    if not range_end:
        return key, key + b"\x00"
    if range_end == FROM_KEY:
        return key, None
    return key, range_end


def contains(low: bytes, high: bytes | None, key: bytes) -> bool:
    """Return whether `key` is in an interval returned by `interval`."""
    return low <= key and (high is None or key < high)
