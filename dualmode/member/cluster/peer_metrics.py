"""Bind the peer transport's counters to etcd's metric names."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dualmode.peer.remote_peer import RemotePeer
from dualmode.peer.transport import PeerTransport
from dualmode.status.prometheus_text import Value
from dualmode.status.rpc_metrics import Bindings


def peer_bindings(transport: PeerTransport) -> Bindings:
    """Return, for each metric name, a function that reads its value for every peer."""
    own_id = f"{transport.identity.member_id:x}"

    def of_each(number: Callable[[RemotePeer], Any], *more: str) -> Callable[[], Value]:
        return lambda: {(*more, f"{peer.member_id:x}"): number(peer) for peer in _peers(transport)}

    return {
        "etcd_network_active_peers": of_each(lambda peer: int(peer.active_since is not None), own_id),
        "etcd_network_known_peers": of_each(lambda peer: 1, own_id),
        "etcd_network_disconnected_peers_total": of_each(lambda peer: peer.counters.disconnects, own_id),
        "etcd_network_peer_sent_bytes_total": of_each(lambda peer: peer.counters.sent_bytes),
        "etcd_network_peer_received_bytes_total": of_each(lambda peer: peer.counters.received_bytes),
        "etcd_network_peer_sent_failures_total": of_each(lambda peer: peer.counters.send_failures),
        "etcd_network_peer_round_trip_time_seconds": of_each(lambda peer: peer.counters.round_trip_seconds),
        "etcd_network_snapshot_send_success": of_each(lambda peer: peer.counters.sent_snapshots.done),
        "etcd_network_snapshot_send_failures": of_each(lambda peer: peer.counters.sent_snapshots.failed),
        "etcd_network_snapshot_send_inflights_total": of_each(lambda peer: peer.counters.sent_snapshots.under_way),
        "etcd_network_snapshot_send_total_duration_seconds": of_each(lambda peer: peer.counters.sent_snapshots.seconds),
        "etcd_network_snapshot_receive_inflights_total": of_each(
            lambda peer: peer.counters.received_snapshots.under_way
        ),
        "etcd_network_snapshot_receive_total_duration_seconds": of_each(
            lambda peer: peer.counters.received_snapshots.seconds
        ),
        "etcd_network_snapshot_receive_failures": of_each(lambda peer: peer.counters.received_snapshots.failed),
        "etcd_network_snapshot_receive_success": of_each(lambda peer: peer.counters.received_snapshots.done),
    }


def _peers(transport: PeerTransport) -> list[RemotePeer]:
    return [peer for peer in transport.peers.values() if not peer.is_remote]
