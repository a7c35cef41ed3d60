"""Counters of the traffic with one peer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from dualmode.runtime.metrics import Histogram, exponential_buckets


class SnapshotCounters:
    """Counters of the snapshots sent to, or received from, one peer."""

    __slots__ = ("done", "failed", "in_flight", "seconds")

    def __init__(self) -> None:
        self.done = self.failed = self.in_flight = 0
        self.seconds = Histogram(exponential_buckets(0.1, 2, 10))

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count the enclosed snapshot transfer, as failed if the block raises."""
        began = trio.current_time()
        self.in_flight += 1
        try:
            yield
        except BaseException:
            self.failed += 1
            raise
        else:
            self.done += 1
            self.seconds.observe(trio.current_time() - began)
        finally:
            self.in_flight -= 1


class PeerCounters:
    """The values behind the metrics etcd_network_peer_* and etcd_network_snapshot_*."""

    __slots__ = (
        "disconnects",
        "received_bytes",
        "received_snapshots",
        "round_trip_seconds",
        "send_failures",
        "sent_bytes",
        "sent_snapshots",
    )

    def __init__(self) -> None:
        self.sent_bytes = self.received_bytes = self.send_failures = self.disconnects = 0
        self.sent_snapshots = SnapshotCounters()
        self.received_snapshots = SnapshotCounters()
        self.round_trip_seconds = Histogram(exponential_buckets(0.0001, 2, 16))
