"""Reading of passwords from the terminal, without echo, or from standard input."""

from __future__ import annotations

import sys

from dualmode.ctl import standard_input
from dualmode.ctl.errors import bad_arguments


def ask(prompt: str) -> str:
    """Prompt for a password. Raises CommandError if standard input is not a terminal and has no password."""
    if sys.stdin.isatty():
        from getpass import getpass

        return getpass(prompt)
    print(prompt, end="", file=sys.stderr, flush=True)
    return read()


def read() -> str:
    """Read a password from one line of standard input, stripping surrounding whitespace.

    Raises CommandError if it is empty, so that a failed command in a pipeline cannot create an account without a
    password.
    """
    line = next(standard_input.lines(), "").strip()
    if not line:
        raise bad_arguments("no password on standard input")
    return line


def prompt_twice(name: str) -> str:
    """Prompt twice for the new password of user `name`. Raises CommandError if it is empty or the entries differ."""
    password = ask(f"Password of {name}: ")
    if not password:
        raise bad_arguments("empty password")
    if password != ask(f"Type password of {name} again for confirmation: "):
        raise bad_arguments("given passwords are different")
    return password
