"""Exceptions of the Raft core.

A `RaftError` rejects one call and leaves the node usable. `BrokenInvariant` means that the node's state can no longer
be trusted and the member must stop; it is logged as fatal before it is raised.
"""

# The names follow the errors of etcd's raft package, such as ErrProposalDropped and ErrCompacted.
# ruff: noqa: N818

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn

if TYPE_CHECKING:
    from dualmode.raft.types import Logger


class RaftError(Exception):
    """Base class of the errors that reject a call. The messages match etcd's, because transcripts compare them."""


class ProposalDropped(RaftError):
    """The proposal was not accepted and may be retried: no leader, a transfer in progress, or a full backlog."""

    def __init__(self) -> None:
        super().__init__("raft proposal dropped")


class LocalMessage(RaftError):
    """A message type that only the node itself may create was received from a peer."""

    def __init__(self) -> None:
        super().__init__("raft: cannot step raft local message")


class PeerNotFound(RaftError):
    """A response was received from a node that is not in the current configuration."""

    def __init__(self) -> None:
        super().__init__("raft: cannot step as peer not found")


class ConfChangeRefused(RaftError):
    """The current configuration does not allow the requested change."""


class ChangeDecodeError(RaftError):
    """A configuration change entry contains invalid data."""


class StorageUnready(RaftError):
    """Base class of the errors that a storage raises when it cannot return entries, a term or a snapshot."""


class Compacted(StorageUnready):
    """The index precedes the first retained entry."""

    def __init__(self) -> None:
        super().__init__("requested index is unavailable due to compaction")


class Unavailable(StorageUnready):
    """The index is past the last entry."""

    def __init__(self) -> None:
        super().__init__("requested entry at index is unavailable")


class SnapshotOutOfDate(StorageUnready):
    """The snapshot is not newer than the stored one."""

    def __init__(self) -> None:
        super().__init__("requested index is older than the existing snapshot")


class SnapshotTemporarilyUnavailable(StorageUnready):
    """The snapshot is still being created, and the core should try again later."""

    def __init__(self) -> None:
        super().__init__("snapshot is temporarily unavailable")


class BrokenInvariant(AssertionError):
    """The Raft node has reached a state that must never occur."""


def fatal(logger: Logger, text: str) -> NoReturn:
    """Log `text` as fatal and raise `BrokenInvariant`."""
    logger.fatal(text)
    raise BrokenInvariant(text)
