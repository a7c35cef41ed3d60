"""Notifications to systemd."""

from __future__ import annotations

import os
import socket
from typing import Final

#: systemd ignores a notification of more than 4,096 bytes.
_STATUS_CHARACTERS: Final = 1000


def show_status(text: str) -> None:
    """Set the line that `systemctl status` shows, if systemd has started this process."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        notify_systemd(address, f"STATUS={text[:_STATUS_CHARACTERS]}", socket.MSG_DONTWAIT)


def extend_timeout(seconds: int) -> None:
    """Ask systemd, if it has started this process, to wait at least `seconds` more for the start."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        notify_systemd(address, f"EXTEND_TIMEOUT_USEC={seconds * 1_000_000}", socket.MSG_DONTWAIT)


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
