"""Notifications to systemd."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

#: systemd ignores a notification of more than 4,096 bytes.
_STATUS_CHARACTERS: Final = 1000
#: How long systemd waits for the start after each extension, and how often that is renewed during long work.
_EXTENSION_SECONDS: Final = 600
_RENEWAL_SECONDS: Final = 2.0

#: The `long_work` blocks in progress. Like systemd's timeout, they concern the whole process.
_long_work: Final[set[object]] = set()


def is_listening() -> bool:
    """Return whether systemd has started this process and expects notifications."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def show_status(text: str) -> None:
    """Set the line that `systemctl status` shows, if systemd has started this process."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        notify_systemd(address, f"STATUS={text[:_STATUS_CHARACTERS]}", socket.MSG_DONTWAIT)


@contextmanager
def long_work() -> Iterator[None]:
    """Mark work whose duration grows with the store, and which would begin again if systemd ended the start."""
    work = object()
    _long_work.add(work)
    try:
        _extend_timeout()
        yield
    finally:
        _long_work.remove(work)


async def extend_timeout_during_long_work() -> None:
    """Keep extending systemd's timeout while a `long_work` block is in progress, until cancelled.

    Cancel this when a shutdown begins, because systemd would extend the timeout of that too.
    """
    while True:
        await trio.sleep(_RENEWAL_SECONDS)
        if _long_work:
            _extend_timeout()


def _extend_timeout() -> None:
    if address := os.environ.get("NOTIFY_SOCKET"):
        notify_systemd(address, f"EXTEND_TIMEOUT_USEC={_EXTENSION_SECONDS * 1_000_000}", socket.MSG_DONTWAIT)


def notify_systemd(address: str, state: str, flags: int = 0) -> str:
    """Send one sd_notify(3) datagram and return the error text, or "" on success.

    A leading `@` marks an abstract address. Errors are not raised, because a supervisor that is not listening is no
    reason to stop.
    """
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(state.encode(), flags, "\0" + address[1:] if address.startswith("@") else address)
    except (OSError, ValueError) as error:
        return str(error)
    return ""
