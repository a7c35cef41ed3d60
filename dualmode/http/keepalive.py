"""gRPC keepalive: pinging a silent peer, and limiting how often a peer may ping.

The rules are those of gRPC's keepalive specification, and etcd's flags set the intervals. Both HTTP/2 engines use this
module.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from dualmode.http.options import Http2Options

#: The number of too-frequent pings that gRPC tolerates before it sends GOAWAY.
GRPC_PING_STRIKES: Final = 2
#: gRPC's minimum ping interval for a client without open streams, unless such pings are permitted.
GRPC_KEEPALIVE_IDLE_SECONDS: Final = 7200.0

#: The debug data of that GOAWAY. Clients recognize this exact text and ping less often.
TOO_MANY_PINGS: Final = b"too_many_pings"


class Due(Enum):
    """The action that a keepalive check calls for."""

    NOTHING = 0
    PING = 1
    GIVE_UP = 2


class PingEnforcement:
    """A server's count of pings that came too soon. Sending HEADERS or DATA resets it."""

    __slots__ = ("_idle_gap_seconds", "_last_ping_at", "_min_gap_seconds", "_strikes", "forgiven")

    def __init__(self, options: Http2Options) -> None:
        self._min_gap_seconds = options.keepalive_min_time_seconds
        self._idle_gap_seconds = (
            self._min_gap_seconds
            if options.keepalive_without_streams
            else max(self._min_gap_seconds, GRPC_KEEPALIVE_IDLE_SECONDS)
        )
        self._last_ping_at: float | None = None
        self._strikes = 0
        #: Set by the connection when it sends HEADERS or DATA.
        self.forgiven = False

    def is_too_many(self, now: float, has_streams: bool) -> bool:
        """Record a ping, and return whether the client has exceeded the limit."""
        if self._min_gap_seconds <= 0:
            return False
        last, self._last_ping_at = self._last_ping_at, now
        if self.forgiven or last is None:
            self.forgiven = False
            self._strikes = 0
            return False
        if now - last < (self._min_gap_seconds if has_streams else self._idle_gap_seconds):
            self._strikes += 1
        return self._strikes > GRPC_PING_STRIKES


class Keepalive:
    """The timer that pings a silent peer and gives up on one that does not respond. Both roles use it."""

    __slots__ = ("_interval_seconds", "_ping_sent_at", "_timeout_seconds", "last_received_at")

    def __init__(self, options: Http2Options) -> None:
        self._interval_seconds = options.keepalive_interval_seconds
        self._timeout_seconds = options.keepalive_timeout_seconds
        self._ping_sent_at: float | None = None
        #: Updated by the connection at every read.
        self.last_received_at = 0.0

    def check(self, now: float, may_ping: bool) -> Due:
        """Return the action that is due. `may_ping` is False while a ping would violate the peer's rules."""
        if self._interval_seconds <= 0:
            return Due.NOTHING
        sent = self._ping_sent_at
        if sent is not None:
            if self.last_received_at >= sent:
                self._ping_sent_at = None
            elif now - sent >= self._timeout_seconds:
                return Due.GIVE_UP
            else:
                return Due.NOTHING
        if may_ping and now - self.last_received_at >= self._interval_seconds:
            self._ping_sent_at = now
            return Due.PING
        return Due.NOTHING
