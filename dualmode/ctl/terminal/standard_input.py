"""Reading of standard input, and of passwords from it or from the terminal."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import Final

from dualmode.ctl.errors import bad_arguments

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


def prompt_password(prompt: str) -> str:
    """Prompt for a password. Raises CommandError if standard input is not a terminal and has no password."""
    if sys.stdin.isatty():
        from getpass import getpass

        return getpass(prompt)
    print(prompt, end="", file=sys.stderr, flush=True)
    return read_password()


def read_password() -> str:
    """Read a password from one line of standard input, stripping surrounding whitespace.

    Raises CommandError if it is empty, so that a failed command in a pipeline cannot create an account without a
    password.
    """
    line = next(lines(), "").strip()
    if not line:
        raise bad_arguments("no password on standard input")
    return line


def prompt_new_password(name: str) -> str:
    """Prompt twice for the new password of user `name`. Raises CommandError if it is empty or the entries differ."""
    password = prompt_password(f"Password of {name}: ")
    if not password:
        raise bad_arguments("empty password")
    if password != prompt_password(f"Type password of {name} again for confirmation: "):
        raise bad_arguments("given passwords are different")
    return password
