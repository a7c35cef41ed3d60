"""Keep a restarted member from acting on a term, a vote or a log that it may have forgotten."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dualmode.peer.member import Member
from dualmode.raft import Entry, EntryType, Message, MessageType, RawNode
from dualmode.raft.log_end import LogEnd
from dualmode.runtime.frozen import frozen

#: A term that is further ahead of the clock is not expected to be passed by it.
_CLOCK_SKEW_SECONDS: Final = 60
#: The margin that is added to a known term, for the elections that absent members may have held since. It changes with
#: the clock, so that two starts from one copy get different terms. A term that equals the clock gets 1,000, one that is
#: 30 s ahead gets 700, and 710 a second later. At the largest skew, 60 s, it still covers 400 elections.
_MARGIN_TERMS: Final = 1000
_MARGIN_TERMS_PER_SECOND: Final = 10


@frozen
class VoteFloor:
    """The latest term and the most up-to-date log among a member's witnesses when it started.

    Other members remember a member's progress only every few seconds, so a very recent copy can pass for current data.
    The floor makes that harmless. It only drops messages, which Raft tolerates from any implementation.
    """

    term: int
    log_end: LogEnd

    def admits(self, message: Message, node: RawNode) -> bool:
        """Return whether `node` may receive `message`."""
        kind = message.type
        # Pre-votes are not restricted by term, because a candidate that lags learns the current term from them.
        if kind is MessageType.PRE_VOTE:
            return LogEnd(message.log_term, message.index) >= self.log_end
        if kind is MessageType.PRE_VOTE_RESPONSE:
            return message.reject or log_end_of(node) >= self.log_end
        if kind is MessageType.VOTE:
            # A member that has reached its floor refuses an earlier log by Raft's own rule. It must see the request:
            # without pre-vote, it would otherwise never learn the term in which it could be elected itself.
            is_safe = LogEnd(message.log_term, message.index) >= self.log_end or log_end_of(node) >= self.log_end
            return message.term > self.term and is_safe
        if kind is MessageType.VOTE_RESPONSE and not message.reject:
            return message.term > self.term and log_end_of(node) >= self.log_end
        return node.term >= self.term or not 0 < message.term < self.term

    def lowered_to(self, later: VoteFloor) -> VoteFloor:
        """Return this floor with the log of `later` if that ends earlier: its entries may since have been lost."""
        return VoteFloor(self.term, min(self.log_end, later.log_end))


def unused_term(known_term: int, unix_seconds: float) -> int:
    """Return a term above any that absent members can have reached, since terms pass more slowly than milliseconds.

    It exceeds `known_term` whatever the clock says, and depends on the clock, so that two starts from one copy differ.
    """
    now = int(unix_seconds * 1000)
    ahead_seconds = (known_term - now) / 1000
    if ahead_seconds > _CLOCK_SKEW_SECONDS:
        return known_term + now
    # The margin grows much more slowly than the clock, which therefore soon passes the term again.
    return max(now, known_term + _MARGIN_TERMS - int(ahead_seconds * _MARGIN_TERMS_PER_SECOND))


def is_election(message: Message) -> bool:
    """Return whether `message` could make its recipient vote or win."""
    is_response = message.type in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE)
    return not message.reject if is_response else message.type in (MessageType.PRE_VOTE, MessageType.VOTE)


def is_only_learner(member_id: int, members: Iterable[Member], unapplied: Iterable[Entry]) -> bool:
    """Return whether a member is no voter among `members`, and none of its `unapplied` entries could make it one.

    An entry before a promotion is committed by the voters of that time, so no commit has depended on such a member.
    """
    is_voter = any(member.id == member_id and not member.is_learner for member in members)
    return not is_voter and all(entry.type == EntryType.NORMAL for entry in unapplied)


def log_end_of(node: RawNode) -> LogEnd:
    """Return the last entry of a node's log."""
    return LogEnd(node.core.log.last_term(), node.last_index)
