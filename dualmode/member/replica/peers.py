"""The interface that a member needs from the peer transport, and a stand-in for a member without peers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from dualmode.peer.interface import SnapshotSource
from dualmode.peer.member_state import MemberState
from dualmode.peer.space_report import SpaceReport
from dualmode.raft import Message
from dualmode.version import ETCD_VERSION


class Peers(Protocol):
    """The transport to the other members: `peer.transport` or a simulated network."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send `messages` without blocking. Those that cannot be sent are dropped and reported."""

    async def state_of(self, member_id: int) -> MemberState | None:
        """Ask a member for its state, and return None unless it reports one."""

    def report_space(self, report: SpaceReport, is_urgent: bool) -> None:
        """Tell all peers this member's disk space: now if `is_urgent`, and otherwise with the next link heartbeat."""

    def space_of(self, member_id: int) -> SpaceReport | None:
        """Return the disk space that a member has last reported on its current connection, if any."""

    def send_snapshot(self, message: Message, source: SnapshotSource) -> None:
        """Start sending a snapshot. The outcome is reported to the replica."""

    def active_since(self, member_id: int) -> float | None:
        """Return the trio time since which a member has been connected, or None if it is not."""

    def server_version(self, member_id: int) -> str | None:
        """Return the version that a member has reported, or None if it has never been connected."""

    def runs_dualmode(self, member_id: int) -> bool:
        """Return whether a member is known to run dualmode. Any other member must be assumed to run etcd."""

    def add_peer(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """Add a peer, or update its URLs."""

    def remove_peer(self, member_id: int) -> None:
        """Remove a peer."""

    def set_peers(self, members: Iterable[tuple[int, Sequence[str]]]) -> None:
        """Replace the set of peers with `members`."""


class NoPeers:
    """A transport without connections, for tools and tests."""

    def send(self, messages: Sequence[Message]) -> None:
        """Discard the messages."""

    async def state_of(self, member_id: int) -> MemberState | None:
        """Return None, because no peer reports a state."""
        return None

    def report_space(self, report: SpaceReport, is_urgent: bool) -> None:
        """Discard the report."""

    def space_of(self, member_id: int) -> SpaceReport | None:
        """Return None, because no peer reports its space."""
        return None

    def send_snapshot(self, message: Message, source: SnapshotSource) -> None:
        """Discard the snapshot."""
        source.close()

    def active_since(self, member_id: int) -> float | None:
        """Return None, because no peer is ever connected."""
        return None

    def server_version(self, member_id: int) -> str | None:
        """Return this member's own version."""
        return ETCD_VERSION

    def runs_dualmode(self, member_id: int) -> bool:
        """Return True, like a peer that runs this program."""
        return True

    def add_peer(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """Do nothing."""

    def remove_peer(self, member_id: int) -> None:
        """Do nothing."""

    def set_peers(self, members: Iterable[tuple[int, Sequence[str]]]) -> None:
        """Do nothing."""
