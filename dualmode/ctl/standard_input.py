"""Reading of standard input."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import Final

_READ_BYTES: Final = 64 * 1024


def read_all() -> bytes:
    """Read standard input to its end."""
    return sys.stdin.buffer.read()


def lines() -> Iterator[str]:
    """Yield each line of standard input with its line ending. A last line without one may have been truncated."""
    while line := sys.stdin.buffer.readline():
        yield line.decode("utf-8", "surrogateescape")


def unbuffered_lines() -> Iterator[str]:
    """Yield lines like `lines`, but bypass Python's buffer, for use in a background thread.

    The interpreter cannot exit while a thread is blocked on the buffer. Nothing else may read standard input.
    """
    descriptor, rest = sys.stdin.fileno(), b""
    while chunk := os.read(descriptor, _READ_BYTES):
        *complete, rest = (rest + chunk).split(b"\n")
        for line in complete:
            yield line.decode("utf-8", "surrogateescape") + "\n"
    if rest:
        yield rest.decode("utf-8", "surrogateescape")
