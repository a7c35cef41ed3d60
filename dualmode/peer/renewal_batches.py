"""The wire format of batched keep-alives between dualmode members.

The request body is a sequence of lease IDs, and the response body has one result for each. Both are big-endian signed
64-bit integers. A result is the lease's TTL in seconds, `NOT_FOUND` or `RETRY`.
"""

from __future__ import annotations

import struct
from typing import Final

PATH: Final = b"/dualmode/leases"
#: Maximum number of leases in one batch.
MAX_LEASES: Final = 256
#: A leader that did not accept a batch is offered one again after this time, since it may have been replaced.
UNBATCHED_SECONDS: Final = 60.0

#: The lease does not exist. Clients receive this value as the TTL.
NOT_FOUND: Final = 0
#: The leader cannot decide yet, for example because the lease has expired but has not been revoked.
RETRY: Final = -1


def encode(numbers: list[int]) -> bytes:
    """Return the body that carries these lease IDs or results."""
    return struct.pack(f">{len(numbers)}q", *numbers)


def decode(body: bytes) -> list[int] | None:
    """Return the lease IDs or results in `body`, or None if it is malformed."""
    count, excess = divmod(len(body), 8)
    return None if excess or count > MAX_LEASES else list(struct.unpack(f">{count}q", body))
