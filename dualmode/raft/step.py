"""The entry points of the state machine: `step` for messages and `tick` for time.

A message first passes the rules on terms, and then goes to the handler for the node's role.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dualmode.raft import candidate, elections, follower, leader, membership
from dualmode.raft.core import Core
from dualmode.raft.replication import broadcast_heartbeat, release_uncommitted
from dualmode.raft.types import CAMPAIGN_TRANSFER, NONE, Entry, Message, MessageType, Snapshot, StateType

Handler = Callable[[Core, Message], None]


def handle_storage_append_response(core: Core, message: Message) -> None:
    """Record that the entries up to the message's index, and its snapshot if any, are on disk."""
    if message.index:
        core.log.unstable.stable_to(message.index, message.log_term)
    if message.snapshot is not None:
        snapshot_applied(core, message.snapshot)


def handle_storage_apply_response(core: Core, message: Message) -> None:
    """Record that the application has applied the message's entries."""
    if message.entries:
        entries_applied(core, message.entries)


def entries_applied(core: Core, entries: Sequence[Entry]) -> None:
    _applied_to(core, entries[-1].index, entries)
    release_uncommitted(core, entries)


def snapshot_applied(core: Core, snapshot: Snapshot) -> None:
    index = snapshot.metadata.index
    core.log.unstable.stable_snapshot_to(index)
    _applied_to(core, index, ())


def _applied_to(core: Core, index: int, entries: Sequence[Entry]) -> None:
    core.log.applied_to(max(index, core.log.applied), entries)
    membership.leave_automatically(core)


def _handle_hup(core: Core, message: Message) -> None:
    elections.hup(core)


#: Handlers that are the same in every role.
_ANY_ROLE: Final[dict[MessageType, Handler]] = {
    MessageType.HUP: _handle_hup,
    MessageType.VOTE: elections.handle_vote_request,
    MessageType.PRE_VOTE: elections.handle_vote_request,
    MessageType.STORAGE_APPEND_RESPONSE: handle_storage_append_response,
    MessageType.STORAGE_APPLY_RESPONSE: handle_storage_apply_response,
}

#: The handlers by role and message type. Other messages are ignored.
_HANDLERS: Final[dict[StateType, dict[MessageType, Handler]]] = {
    StateType.FOLLOWER: {**follower.HANDLERS, **_ANY_ROLE},
    StateType.CANDIDATE: {**candidate.HANDLERS, **_ANY_ROLE},
    StateType.PRE_CANDIDATE: {**candidate.HANDLERS, **_ANY_ROLE},
    StateType.LEADER: {**leader.HANDLERS, **_ANY_ROLE},
}

_VOTE_REQUESTS: Final = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})


def step(core: Core, message: Message) -> None:
    """Process one message, which is local if its term is 0. Raises `ProposalDropped`."""
    if message.term > core.term:
        if not _follow_higher_term(core, message):
            return
    elif 0 < message.term < core.term:
        _respond_to_lower_term(core, message)
        return
    handler = _HANDLERS[core.state].get(message.type)
    if handler is not None:
        handler(core, message)


def _follow_higher_term(core: Core, message: Message) -> bool:
    """Adopt the later term of `message` where required. Return False if the message must be ignored.

    With check-quorum, a node that has recently heard from its leader ignores vote requests. The candidate may have been
    partitioned or removed, and would otherwise depose a working leader. Pre-votes do not change the term.
    """
    if message.type in _VOTE_REQUESTS and message.context != CAMPAIGN_TRANSFER and _in_lease(core):
        remaining = core.config.election_ticks - core.election_elapsed
        core.logger.info(
            f"{core.describe_log_and_vote()} ignored {message.type.printed} from {message.sender:x} "
            f"[logterm: {message.log_term}, index: {message.index}] at term {core.term}: "
            f"lease is not expired (remaining ticks: {remaining})"
        )
        return False
    if message.type == MessageType.PRE_VOTE or (message.type == MessageType.PRE_VOTE_RESPONSE and not message.reject):
        return True
    core.logger.info(
        f"{core.id:x} [term: {core.term}] received a {message.type.printed} message with higher term "
        f"from {message.sender:x} [term: {message.term}]"
    )
    core.become_follower(message.term, message.sender if message.type in follower.FROM_LEADER else NONE)
    return True


def _in_lease(core: Core) -> bool:
    return core.config.check_quorum and core.leader != NONE and core.election_elapsed < core.config.election_ticks


def _respond_to_lower_term(core: Core, message: Message) -> None:
    """Drop a message from an earlier term, but tell its sender the current term if it could otherwise get stuck."""
    kind = message.type
    if kind in (MessageType.HEARTBEAT, MessageType.APPEND) and (core.config.check_quorum or core.config.pre_vote):
        # The old leader's followers ignore this node's vote requests, and pre-votes raise no term, so only this
        # response makes the old leader step down.
        core.send(Message(MessageType.APPEND_RESPONSE, to=message.sender))
    elif kind == MessageType.PRE_VOTE:
        # Without a response, a pre-candidate in an earlier term would wait forever.
        elections.log_vote(core, message, "rejected", "from")
        core.send(Message(MessageType.PRE_VOTE_RESPONSE, to=message.sender, term=core.term, reject=True))
    elif kind == MessageType.STORAGE_APPEND_RESPONSE:
        # Entries written in an earlier term may have been overwritten since, and a later acknowledgement covers them. A
        # snapshot cannot be overwritten.
        if message.index:
            core.logger.info(
                f"{core.id:x} [term: {core.term}] ignored entry appends from a {kind.printed} message "
                f"with lower term [term: {message.term}]"
            )
        if message.snapshot is not None:
            snapshot_applied(core, message.snapshot)
    else:
        core.logger.info(
            f"{core.id:x} [term: {core.term}] ignored a {kind.printed} message with lower term "
            f"from {message.sender:x} [term: {message.term}]"
        )


def tick(core: Core) -> None:
    """Advance the node's logical clock by one tick."""
    if core.state == StateType.LEADER:
        _tick_leader(core)
    else:
        _tick_others(core)


def _tick_others(core: Core) -> None:
    core.election_elapsed += 1
    if core.promotable() and core.election_elapsed >= core.randomized_election_timeout:
        core.election_elapsed = 0
        elections.hup(core)
    elif core.is_early_candidate:
        elections.repeat_pre_votes(core)


def _tick_leader(core: Core) -> None:
    core.heartbeat_elapsed += 1
    core.election_elapsed += 1
    if core.election_elapsed >= core.config.election_ticks:
        core.election_elapsed = 0
        if core.config.check_quorum:
            leader.check_quorum(core)
        if core.state != StateType.LEADER:
            return
        # Abort a leadership transfer that has not completed within an election timeout.
        core.transferee = NONE
    if core.heartbeat_elapsed >= core.config.heartbeat_ticks:
        core.heartbeat_elapsed = 0
        broadcast_heartbeat(core)
