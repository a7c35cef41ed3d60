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

    def per_peer(read: Callable[[RemotePeer], Any], *labels: str) -> Callable[[], Value]:
        return lambda: {(*labels, f"{peer.member_id:x}"): read(peer) for peer in _peers(transport)}

    return {
        "etcd_network_active_peers": per_peer(lambda peer: int(peer.active_since is not None), own_id),
        "etcd_network_known_peers": per_peer(lambda peer: 1, own_id),
        "etcd_network_disconnected_peers_total": per_peer(lambda peer: peer.counters.disconnects, own_id),
        "etcd_network_peer_sent_bytes_total": per_peer(lambda peer: peer.counters.sent_bytes),
        "etcd_network_peer_received_bytes_total": per_peer(lambda peer: peer.counters.received_bytes),
        "etcd_network_peer_sent_failures_total": per_peer(lambda peer: peer.counters.send_failures),
        "etcd_network_peer_round_trip_time_seconds": per_peer(lambda peer: peer.counters.round_trip_seconds),
        "etcd_network_snapshot_send_success": per_peer(lambda peer: peer.counters.sent_snapshots.done),
        "etcd_network_snapshot_send_failures": per_peer(lambda peer: peer.counters.sent_snapshots.failed),
        "etcd_network_snapshot_send_inflights_total": per_peer(lambda peer: peer.counters.sent_snapshots.under_way),
        "etcd_network_snapshot_send_total_duration_seconds": per_peer(
            lambda peer: peer.counters.sent_snapshots.seconds
        ),
        "etcd_network_snapshot_receive_inflights_total": per_peer(
            lambda peer: peer.counters.received_snapshots.under_way
        ),
        "etcd_network_snapshot_receive_total_duration_seconds": per_peer(
            lambda peer: peer.counters.received_snapshots.seconds
        ),
        "etcd_network_snapshot_receive_failures": per_peer(lambda peer: peer.counters.received_snapshots.failed),
        "etcd_network_snapshot_receive_success": per_peer(lambda peer: peer.counters.received_snapshots.done),
    }


def _peers(transport: PeerTransport) -> list[RemotePeer]:
    return [peer for peer in transport.peers.values() if not peer.is_remote]
