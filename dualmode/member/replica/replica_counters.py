"""The replica's counters, which the metrics endpoint reads."""

from __future__ import annotations


class ReplicaCounters:
    """The values behind the `etcd_server_*` metrics of the same names."""

    __slots__ = ("applied_index", "late_heartbeats", "leader_changes", "proposals_failed", "slow_applies")

    def __init__(self) -> None:
        self.applied_index = 0
        self.leader_changes = 0
        self.late_heartbeats = 0
        self.proposals_failed = 0
        self.slow_applies = 0
