"""Compute the `range_end` that selects all keys with a prefix."""

from __future__ import annotations

from typing import Final

#: As a `range_end`, this selects every key from the first one on.
TO_THE_END: Final = b"\0"


def prefix_end(prefix: bytes) -> bytes:
    """Return the smallest key after all keys that start with `prefix`, or `TO_THE_END` if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else TO_THE_END
