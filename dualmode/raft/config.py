"""The settings of a Raft node and their validation."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum

from dualmode.raft.types import NO_LIMIT, NONE, Entry


class ReadOnlyOption(IntEnum):
    """How a leader confirms that it is still the leader before it serves a read.

    SAFE contacts a quorum. LEASE_BASED assumes that no other leader can be elected within an election timeout of the
    last contact with a quorum, which requires check-quorum and bounded clock drift.
    """

    SAFE = 0
    LEASE_BASED = 1


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of a Raft node. Times are in ticks, and sizes in bytes of encoded entries unless noted."""

    id: int
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    #: The index up to which the application had applied the log before this start.
    applied: int = 0
    #: Maximum size of the entries in one append message. 0 means one entry per message.
    max_message_bytes: int = NO_LIMIT
    #: Maximum size of the committed entries that have been handed out and not yet reported as applied.
    max_committed_bytes: int = NO_LIMIT
    #: Maximum payload that the leader may have appended and not yet applied. Further proposals are dropped.
    max_uncommitted_bytes: int = NO_LIMIT
    #: Maximum number and payload of the unacknowledged append messages to one follower.
    max_inflight_messages: int = 256
    max_inflight_bytes: int = NO_LIMIT
    check_quorum: bool = False
    pre_vote: bool = False
    async_storage_writes: bool = False
    step_down_on_removal: bool = False
    disable_conf_change_validation: bool = False
    disable_proposal_forwarding: bool = False
    read_only: ReadOnlyOption = ReadOnlyOption.SAFE
    #: Count the node that requests a read index toward the quorum that confirms it (see `read_index`).
    requester_confirms_read: bool = False
    #: Returns the term at a compacted index and the entries for one append after it, if the application has kept them.
    compacted_entries_after: Callable[[int], tuple[int, list[Entry]] | None] | None = None

    def check(self) -> None:
        """Raise `ValueError` if the settings are invalid."""
        if self.id == NONE:
            raise ValueError("cannot use none as id")
        if self.heartbeat_ticks <= 0:
            raise ValueError("heartbeat tick must be greater than 0")
        if self.election_ticks <= self.heartbeat_ticks:
            raise ValueError("election tick must be greater than heartbeat tick")
        if self.max_inflight_messages <= 0:
            raise ValueError("max inflight messages must be greater than 0")
        if self.max_committed_bytes <= 0 or self.max_uncommitted_bytes <= 0 or self.max_inflight_bytes <= 0:
            raise ValueError("size limits must be greater than 0")
        if self.read_only == ReadOnlyOption.LEASE_BASED and not self.check_quorum:
            raise ValueError("lease-based reads need check-quorum")
