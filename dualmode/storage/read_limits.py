"""Limits on the rows and bytes that a read takes from an iterator."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import islice
from typing import Final, TypeVar

#: The number of values that are read between two checks of a byte limit.
_MEASURED_ROWS: Final = 64

Item = TypeVar("Item")


def first(rows: Iterator[Item], limit: int) -> Iterator[Item]:
    """Return the first `limit` items (0: all). The limit may exceed `sys.maxsize`, which some clients use for "all"."""
    return islice(rows, min(limit or sys.maxsize, sys.maxsize))


def take_values(values: Iterator[bytes], limit_bytes: int) -> tuple[list[bytes], bool]:
    """Return values until they total `limit_bytes`, and whether that limit was reached."""
    if limit_bytes == sys.maxsize:
        return list(values), False
    found: list[bytes] = []
    left_bytes = limit_bytes
    while chunk := list(islice(values, _MEASURED_ROWS)):
        found += chunk
        left_bytes -= sum(map(len, chunk))
        if left_bytes <= 0:
            return found, True
    return found, False


def take_rows(rows: Iterator[tuple[bytes, bytes]], limit: int, limit_bytes: int) -> list[tuple[bytes, bytes]]:
    """Return the first `limit` rows (0: all), stopping once their values total `limit_bytes` (0: never)."""
    if not limit_bytes:
        return list(first(rows, limit))
    found: list[tuple[bytes, bytes]] = []
    for row in first(rows, limit):
        found.append(row)
        limit_bytes -= len(row[1])
        if limit_bytes <= 0:
            break
    return found
