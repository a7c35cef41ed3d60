"""Does: says in the log, in etcd's words, that a leader's heartbeats leave late: others may soon elect another."""

from __future__ import annotations

import math
from typing import Final

from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.runtime import log

#: A slow disk delays one heartbeat after the other: between two lines they are only counted.
LATE_HEARTBEAT_LOG_SECONDS: Final = 60.0

_log = log.get("replica")


class LateHeartbeats:
    """Of one member."""

    def __init__(self, interval_seconds: float, counters: ReplicaCounters) -> None:
        self._interval_seconds = interval_seconds
        self._counters = counters
        self._told = 0
        self._told_at = -math.inf

    def note(self, now: float, after_seconds: float) -> None:
        """One has left so long after the one before."""
        self._counters.late_heartbeats += 1
        if now - self._told_at < LATE_HEARTBEAT_LOG_SECONDS:
            return
        _log.warning(
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
            heartbeat_interval=f"{self._interval_seconds * 1000:g}ms",
            took=f"{after_seconds * 1000:.0f}ms",
            times=self._counters.late_heartbeats - self._told,
        )
        self._told, self._told_at = self._counters.late_heartbeats, now
