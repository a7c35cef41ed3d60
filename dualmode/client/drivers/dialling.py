"""Connecting to the first address of a server that responds, without an event loop (RFC 8305, "Happy Eyeballs")."""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Sequence
from itertools import zip_longest
from time import monotonic
from typing import Any, Final

from dualmode.client.core.interruptions import reraise_from_signal_handler

#: How long an attempt runs alone before the next address is tried beside it, as in trio.
_STAGGER_SECONDS: Final = 0.25

Address = tuple[socket.AddressFamily, Any]


def connect_to_any(addresses: Sequence[Address], timeout_seconds: float) -> socket.socket:
    """Return a non-blocking socket that is connected to one of `addresses`. Raises OSError."""
    deadline = monotonic() + timeout_seconds
    stagger_seconds = min(_STAGGER_SECONDS, timeout_seconds / len(addresses))
    untried = alternating(addresses)
    attempts: list[socket.socket] = []
    try:
        while True:
            try:
                if untried:
                    attempts.append(_begin(*untried.pop(0)))
                sock = _take_connected(attempts, stagger_seconds if untried else deadline - monotonic())
            except OSError as error:
                reraise_from_signal_handler(error)
                if not (untried or attempts):
                    raise
                continue
            if sock is not None:
                return sock
            if not untried and monotonic() >= deadline:
                raise TimeoutError
    finally:
        for attempt in attempts:
            attempt.close()


def alternating(addresses: Sequence[Address]) -> list[Address]:
    """Return the addresses with their families in turn, because a firewall may drop one family entirely."""
    preferred = [one for one in addresses if one[0] == addresses[0][0]]
    others = [one for one in addresses if one[0] != addresses[0][0]]
    return [one for pair in zip_longest(preferred, others) for one in pair if one is not None]


def _begin(family: socket.AddressFamily, address: Any) -> socket.socket:
    """Return a socket that has started to connect. Raises OSError."""
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        sock.connect(address)
    except BaseException as error:
        # A Unix socket whose server has a full queue does not continue in the background.
        if not isinstance(error, BlockingIOError) or isinstance(address, str):
            sock.close()
            raise
    return sock


def _take_connected(attempts: list[socket.socket], timeout_seconds: float) -> socket.socket | None:
    """Wait briefly for an attempt to finish, and remove and return it. Raises OSError if that attempt has failed."""
    finished = _wait_for_any(attempts, max(0.001, min(timeout_seconds, _STAGGER_SECONDS)))
    if not finished:
        return None
    sock = finished[0]
    attempts.remove(sock)
    if number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        sock.close()
        raise OSError(number, os.strerror(number))
    return sock


def _wait_for_any(attempts: list[socket.socket], timeout_seconds: float) -> list[socket.socket]:
    """Return the attempts that have succeeded or failed, as soon as there is one."""
    if not hasattr(select, "poll"):  # Windows and eventlet. Elsewhere, `select` fails for descriptors above 1023.
        _, writable, failed = select.select([], attempts, attempts, timeout_seconds)
        return writable + failed
    poller = select.poll()
    for attempt in attempts:
        poller.register(attempt, select.POLLOUT)
    events = dict(poller.poll(timeout_seconds * 1000))
    return [attempt for attempt in attempts if attempt.fileno() in events]
