"""Decides: what a member needs of the way to the others, and what that is for one that has no others."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from dualmode.peer.interface import SnapshotSource
from dualmode.raft import Message
from dualmode.version import ETCD_VERSION


class Peers(Protocol):
    """The way to the other members (`peer.transport`, or a simulated network)."""

    def send(self, messages: Sequence[Message]) -> None:
        """Sends what can be sent now and forgets the rest, which it reports. Never blocks."""

    def send_snapshot(self, message: Message, source: SnapshotSource) -> None:
        """Begins to send a snapshot, and reports how that ends."""

    def active_since(self, member_id: int) -> float | None:
        """Since when (trio's clock) a member is connected; None when it is not."""

    def server_version(self, member_id: int) -> str | None:
        """The release of a member, as it has said itself; None for one that has not been connected yet."""

    def add_peer(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """There is such a member, or it has these URLs now."""

    def remove_peer(self, member_id: int) -> None:
        """It is no member any more."""

    def set_peers(self, members: Iterable[tuple[int, Sequence[str]]]) -> None:
        """These are all there are."""


class NoPeers:
    """The way to nobody: of a member that is alone for good (tools, tests)."""

    def send(self, messages: Sequence[Message]) -> None:
        """There is nobody."""

    def send_snapshot(self, message: Message, source: SnapshotSource) -> None:
        """There is nobody."""
        source.close()

    def active_since(self, member_id: int) -> float | None:
        """Nobody is connected."""
        return None

    def server_version(self, member_id: int) -> str | None:
        """Whoever there may be is of our own release."""
        return ETCD_VERSION

    def add_peer(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """Nobody is spoken to."""

    def remove_peer(self, member_id: int) -> None:
        """Nobody is spoken to."""

    def set_peers(self, members: Iterable[tuple[int, Sequence[str]]]) -> None:
        """Nobody is spoken to."""
