"""The wire format of batched TTL queries between dualmode members.

The request body has lease IDs, as in `renewal_batches.py`. The response body has one `Ttl` for each, as three
big-endian signed 64-bit integers.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

PATH: Final = b"/dualmode/leases/ttl"
_RESULT: Final = struct.Struct(">3q")


class Ttl(NamedTuple):
    """The leader's result for one lease."""

    #: This may instead be `NOT_FOUND` or `RETRY` of `renewal_batches.py`.
    granted_seconds: int
    remaining_seconds: int = 0
    revision: int = 0


def encode(results: list[Ttl]) -> bytes:
    """Return the body that carries these results."""
    return b"".join(_RESULT.pack(*result) for result in results)


def decode(body: bytes, count: int) -> list[Ttl] | None:
    """Return the results in `body`, or None unless it has exactly `count` of them."""
    return list(map(Ttl._make, _RESULT.iter_unpack(body))) if len(body) == count * _RESULT.size else None
