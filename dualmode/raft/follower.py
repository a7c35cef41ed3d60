"""Message handlers of a follower, including the restoring of snapshots."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.raft import elections, membership, printing
from dualmode.raft.config import ReadOnlyOption
from dualmode.raft.core import Core
from dualmode.raft.errors import ProposalDropped
from dualmode.raft.tracker import Tracker
from dualmode.raft.types import NONE, Entry, Message, MessageType, ReadState, Snapshot, StateType


def handle_snapshot(core: Core, message: Message) -> None:
    snapshot = message.snapshot or Snapshot()
    restored = _restore(core, snapshot)
    verb = "restored" if restored else "ignored"
    core.logger.info(
        f"{core.id:x} [commit: {core.log.commit}] {verb} snapshot "
        f"[index: {snapshot.metadata.index}, term: {snapshot.metadata.term}]"
    )
    index = core.log.last_index() if restored else core.log.commit
    core.send(Message(MessageType.APPEND_RESPONSE, to=message.sender, index=index))


def _restore(core: Core, snapshot: Snapshot) -> bool:
    """Replace the log and the configuration with `snapshot`. Return False if that is unnecessary or not allowed."""
    index, term = snapshot.metadata.index, snapshot.metadata.term
    if index <= core.log.commit:
        return False
    if core.state != StateType.FOLLOWER:
        core.logger.warning(f"{core.id:x} attempted to restore snapshot as leader; should never happen")
        core.become_follower(core.term + 1, NONE)
        return False
    state = snapshot.metadata.conf_state
    members = (*state.voters, *state.learners, *state.voters_outgoing)
    if core.id not in members:
        core.logger.warning(
            f"{core.id:x} attempted to restore snapshot but it is not in the ConfState "
            f"{printing.conf_state(state)}; should never happen"
        )
        return False
    if core.log.matches(index, term):
        _log(core, "fast-forwarded commit to", snapshot)
        core.log.commit_to(index)
        return False
    core.log.restore(snapshot)
    core.restored_index = index
    core.tracker = Tracker(core.config.max_inflight_messages, core.config.max_inflight_bytes)
    membership.restore_configuration(core, state, core.log.last_index())
    _log(core, "restored", snapshot)
    return True


def _log(core: Core, did: str, snapshot: Snapshot) -> None:
    core.logger.info(
        f"{core.id:x} [commit: {core.log.commit}, lastindex: {core.log.last_index()}, "
        f"lastterm: {core.log.last_term()}] {did} snapshot "
        f"[index: {snapshot.metadata.index}, term: {snapshot.metadata.term}]"
    )


def _forward(core: Core, message: Message) -> None:
    """Forward a request to the leader, keeping its original sender.

    A copy without the term is sent, because the sender may still hold the original.
    """
    core.send(
        Message(
            message.type,
            to=core.leader,
            sender=message.sender,
            log_term=message.log_term,
            index=message.index,
            entries=message.entries,
            commit=message.commit,
            vote=message.vote,
            snapshot=message.snapshot,
            reject=message.reject,
            reject_hint=message.reject_hint,
            context=message.context,
        )
    )


def handle_proposal(core: Core, message: Message) -> None:
    """Forward a proposal to the leader. Raises `ProposalDropped` if there is none or forwarding is disabled.

    A proposal with a term is only for the node that it was sent to (see `forward_in_term`).
    """
    _check_may_forward(core)
    if message.term != 0:
        raise ProposalDropped
    _forward(core, message)


def forward_in_term(core: Core, entries: list[Entry]) -> None:
    """Send `entries` to the leader in a proposal that carries the current term. Raises `ProposalDropped`.

    A former leader passes a proposal without a term on to its successor, however late it arrives. With a term, it is
    discarded like any other outdated message, by etcd too, so the entries are appended in this term or never.
    """
    _check_may_forward(core)
    core.messages.append(Message(MessageType.PROPOSAL, to=core.leader, sender=core.id, term=core.term, entries=entries))


def _check_may_forward(core: Core) -> None:
    if core.leader == NONE:
        core.logger.info(f"{core.id:x} no leader at term {core.term}; dropping proposal")
        raise ProposalDropped
    if core.config.disable_proposal_forwarding:
        core.logger.info(f"{core.id:x} not forwarding to leader {core.leader:x} at term {core.term}; dropping proposal")
        raise ProposalDropped


def _from_leader(handler: Callable[[Core, Message], None]) -> Callable[[Core, Message], None]:
    """Wrap `handler` so that it first records the sender as the leader and resets the election timer."""

    def handle(core: Core, message: Message) -> None:
        core.election_elapsed = 0
        core.leader = message.sender
        handler(core, message)

    return handle


def handle_append(core: Core, message: Message) -> None:
    """Append the leader's entries and respond, even if none is new, to tell the leader where the logs match."""
    log = core.log
    if message.index < log.commit:
        core.send(Message(MessageType.APPEND_RESPONSE, to=message.sender, index=log.commit))
        return
    last = log.append_after(message.index, message.log_term, message.entries, message.commit)
    if last is not None:
        core.send(Message(MessageType.APPEND_RESPONSE, to=message.sender, index=last))
        return
    core.logger.debug(
        f"{core.id:x} [logterm: {log.term_or_zero(message.index)}, index: {message.index}] rejected MsgApp "
        f"[logterm: {message.log_term}, index: {message.index}] from {message.sender:x}"
    )
    hint, hint_term = log.find_not_above_term(min(message.index, log.last_index()), message.log_term)
    core.send(
        Message(
            MessageType.APPEND_RESPONSE,
            to=message.sender,
            index=message.index,
            reject=True,
            reject_hint=hint,
            log_term=hint_term,
        )
    )


def handle_heartbeat(core: Core, message: Message) -> None:
    core.log.commit_to(message.commit)
    core.send(Message(MessageType.HEARTBEAT_RESPONSE, to=message.sender, context=message.context))


def handle_transfer_leader(core: Core, message: Message) -> None:
    if core.leader == NONE:
        core.logger.info(f"{core.id:x} no leader at term {core.term}; dropping leader transfer msg")
        return
    _forward(core, message)


def handle_forget_leader(core: Core, message: Message) -> None:
    """Forget the leader, so that this node can grant votes without waiting for the election timeout."""
    if core.config.read_only == ReadOnlyOption.LEASE_BASED:
        # Lease-based reads rely on followers not voting before the leader's lease has expired.
        core.logger.error("ignoring MsgForgetLeader due to ReadOnlyLeaseBased")
    elif core.leader != NONE:
        core.logger.info(f"{core.id:x} forgetting leader {core.leader:x} at term {core.term}")
        core.leader = NONE


def handle_timeout_now(core: Core, message: Message) -> None:
    core.logger.info(
        f"{core.id:x} [term {core.term}] received MsgTimeoutNow from {message.sender:x} and starts an election to "
        "get leadership."
    )
    elections.hup(core, transfer=True)


def handle_read_index(core: Core, message: Message) -> None:
    if core.leader == NONE:
        core.logger.info(f"{core.id:x} no leader at term {core.term}; dropping index reading msg")
        return
    _forward(core, message)


def handle_read_index_response(core: Core, message: Message) -> None:
    if len(message.entries) != 1:
        core.logger.error(
            f"{core.id:x} invalid format of MsgReadIndexResp from {message.sender:x}, "
            f"entries count: {len(message.entries)}"
        )
        return
    core.read_states.append(ReadState(message.index, message.entries[0].data))


#: Handlers of the messages that only a leader sends.
FROM_LEADER: Final = {
    MessageType.APPEND: handle_append,
    MessageType.HEARTBEAT: handle_heartbeat,
    MessageType.SNAPSHOT: handle_snapshot,
}

HANDLERS: Final[dict[MessageType, Callable[[Core, Message], None]]] = {
    MessageType.PROPOSAL: handle_proposal,
    MessageType.TRANSFER_LEADER: handle_transfer_leader,
    MessageType.FORGET_LEADER: handle_forget_leader,
    MessageType.TIMEOUT_NOW: handle_timeout_now,
    MessageType.READ_INDEX: handle_read_index,
    MessageType.READ_INDEX_RESPONSE: handle_read_index_response,
} | {kind: _from_leader(handler) for kind, handler in FROM_LEADER.items()}
