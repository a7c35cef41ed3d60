"""Parsing of `grpc-timeout`, and expiry of the calls that exceed it."""

from __future__ import annotations

from typing import Final, Protocol

import trio

from dualmode import errors
from dualmode.api.methods import READING
from dualmode.errors import RpcError

_UNIT_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_MOST_DIGITS: Final = 8


def parse_timeout(value: bytes) -> float:
    """Return a `grpc-timeout` in seconds. Raises `ValueError` unless it is 1 to 8 digits and a unit."""
    digits, unit = value[:-1], value[-1:]
    if not 1 <= len(digits) <= _MOST_DIGITS or not digits.isdigit() or unit not in _UNIT_SECONDS:
        raise ValueError("not 1 to 8 digits and a unit of H, M, S, m, u, n")
    return int(digits) * _UNIT_SECONDS[unit]


def error_when_late(path: bytes) -> RpcError:
    """Return the error for a gRPC call of the method `path` whose deadline has passed.

    etcd's client retries DEADLINE_EXCEEDED on another member, even for writes, so only reads get that code. A write may
    still be applied, so it gets etcd's error for a proposal that timed out.
    """
    return errors.DEADLINE_EXCEEDED() if path in READING else errors.TIMEOUT()


class Parked(Protocol):
    """A call that is waiting for its response."""

    #: Managed by `Deadlines`.
    deadline_seconds: float

    def expire(self) -> None:
        """Fail the call because its deadline has passed."""


def time_left(call: Parked) -> float | None:
    """Return the seconds until a call's deadline, or None if it has none. `Deadlines` must use trio's clock.

    The call's time starts now if no tick has started it yet.
    """
    if not call.deadline_seconds:
        return None
    now = trio.current_time()
    if call.deadline_seconds < 0:
        call.deadline_seconds = now - call.deadline_seconds
    return call.deadline_seconds - now


def is_late(call: Parked) -> bool:
    """Return whether a call's deadline has passed. The clock is not read for a call whose time has yet to start."""
    return call.deadline_seconds > 0 and call.deadline_seconds <= trio.current_time()


class Deadlines:
    """The waiting calls that have a deadline.

    Clients enforce their own deadlines, and the server only needs to release the call, so the timing is coarse. There
    is no timer per call: each tick checks all of them. A call's time starts at the first tick after it arrived, because
    ticks can be delayed. It therefore expires up to two ticks late, and never early.
    """

    __slots__ = ("_parked",)

    def __init__(self) -> None:
        self._parked: set[Parked] = set()

    def __len__(self) -> int:
        return len(self._parked)

    def park(self, call: Parked, timeout_seconds: float) -> None:
        """Start tracking a call's timeout."""
        call.deadline_seconds = -timeout_seconds  # negative until the next tick makes it absolute
        self._parked.add(call)

    def forget(self, call: Parked) -> None:
        """Stop tracking a call that has ended."""
        self._parked.discard(call)

    def replace(self, call: Parked, other: Parked) -> None:
        """Transfer a call's remaining time to `other`."""
        if call in self._parked:
            self._parked.discard(call)
            other.deadline_seconds = call.deadline_seconds
            self._parked.add(other)

    def tick(self, now: float) -> None:
        """Expire the calls whose deadline has passed. `now` is in seconds on a monotonic clock."""
        late: list[Parked] = []
        for call in self._parked:
            if call.deadline_seconds < 0:
                call.deadline_seconds = now - call.deadline_seconds
            elif call.deadline_seconds <= now:
                late.append(call)
        for call in late:
            self._parked.discard(call)
            call.expire()
