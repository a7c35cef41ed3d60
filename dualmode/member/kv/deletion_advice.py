"""The error for a deletion that does not fit on the disks, with a smaller one that a user can run as printed."""

from __future__ import annotations

import re
from typing import Final

from dualmode.errors import DELETION_REFUSED, DELETION_TOO_LARGE, FREE_DELETED, Code, RpcError

#: Clients limit the size of the trailers that carry an error.
_MAX_COMMAND_CHARACTERS: Final = 1500
_PLAIN: Final = re.compile(rb"[\w/.:=@%+,-]+")


def refusal(part: tuple[bytes, bytes, bytes] | None, *, is_hidden: bool, is_transaction: bool) -> RpcError:
    """Return the error. `part` is the start of a range that fits, its last key and the next key, or None if none does.

    With `is_hidden`, the caller may not read those keys, and the error reveals nothing about them.
    """
    if part is None:
        advice = f"first {FREE_DELETED}, and then delete fewer keys at a time"
    elif is_hidden or not (command := _command(part[0], part[1], part[2])):
        return DELETION_TOO_LARGE()
    else:
        condition = "if these keys may go whatever the transaction's conditions are, " if is_transaction else ""
        advice = f"{condition}run `{command}`, {FREE_DELETED}, and repeat that"
    return RpcError(Code.RESOURCE_EXHAUSTED, f"{DELETION_REFUSED}; {advice}")


def _command(start: bytes, last: bytes, following: bytes) -> str:
    """Return a command that deletes keys in [start, following) only, up to `last`, or "" if a shell cannot."""
    shared = next((place for place, byte in enumerate(last) if byte != following[place]), len(last))
    end = following[: shared + 1]
    # An argument cannot contain a zero byte. Moving either bound inwards is safe.
    end = end.partition(b"\0")[0]
    if 0 in start:
        start = start.partition(b"\0")[0] + b"\x01"
    separator = "-- " if start.startswith(b"-") or end.startswith(b"-") else ""
    command = f"dualmode ctl del {separator}{_quoted(start)} {_quoted(end)}"
    return command if start <= last < end and len(command) <= _MAX_COMMAND_CHARACTERS else ""


def _quoted(key: bytes) -> str:
    """Return `key` as one word for bash or zsh, in ASCII and without quotation marks or backticks inside."""
    if _PLAIN.fullmatch(key) and not key.startswith(b"="):
        return key.decode()
    return "$'" + "".join([chr(one) if _PLAIN.fullmatch(bytes([one])) else f"\\x{one:02x}" for one in key]) + "'"
