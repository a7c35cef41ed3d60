"""Message handlers of a leader.

Messages about a node that is not in the configuration are dropped, because the leader tracks no progress for it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.raft import printing, read_index
from dualmode.raft.core import Core
from dualmode.raft.progress import Progress, ProgressState
from dualmode.raft.proposals import propose
from dualmode.raft.replication import broadcast_append, maybe_commit, send_append
from dualmode.raft.types import NONE, Message, MessageType

PeerHandler = Callable[[Core, Message, Progress], None]


def step_peer(handler: PeerHandler) -> Callable[[Core, Message], None]:
    """Wrap `handler` so that it also receives the progress of the message's sender."""

    def handle(core: Core, message: Message) -> None:
        progress = core.tracker.progress.get(message.sender)
        if progress is None:
            core.logger.debug(f"{core.id:x} no progress available for {message.sender:x}")
        else:
            handler(core, message, progress)

    return handle


def handle_proposal(core: Core, message: Message) -> None:
    propose(core, message.entries)


def check_quorum(core: Core) -> None:
    """Step down unless a quorum was active in the last election timeout, since there may be a new leader."""
    if not core.tracker.quorum_active():
        core.logger.warning(f"{core.id:x} stepped down to follower since quorum is not active")
        core.become_follower(core.term, NONE)
    for peer, progress in core.tracker.progress.items():
        if peer != core.id:
            progress.recently_active = False


# --- Responses to appends, heartbeats and snapshots -----------------------------------------------------------------


def handle_append_response(core: Core, message: Message, progress: Progress) -> None:
    progress.recently_active = True
    if message.reject:
        _handle_rejection(core, message, progress)
    elif progress.acknowledged(message.index) or (
        progress.match == message.index and progress.state == ProgressState.PROBE
    ):
        _handle_acknowledgement(core, message, progress)


def _handle_rejection(core: Core, message: Message, progress: Progress) -> None:
    """Move back to an earlier index after a rejected append, skipping whole terms that cannot match."""
    core.logger.debug(
        f"{core.id:x} received MsgAppResp(rejected, hint: (index {message.reject_hint}, term {message.log_term})) "
        f"from {message.sender:x} for index {message.index}"
    )
    hint = message.reject_hint
    if message.log_term > 0:
        hint, _ = core.log.find_not_above_term(hint, message.log_term)
    if not progress.rejected(message.index, hint):
        return
    core.logger.debug(f"{core.id:x} decreased progress of {message.sender:x} to [{printing.progress(progress)}]")
    if progress.state == ProgressState.REPLICATE:
        progress.become_probe()
    send_append(core, message.sender)


def _handle_acknowledgement(core: Core, message: Message, progress: Progress) -> None:
    peer = message.sender
    _adapt_state(core, message, progress)
    if maybe_commit(core):
        read_index.release_postponed(core)
        broadcast_append(core)
    elif peer != core.id and progress.commit_may_help(core.log.commit):
        send_append(core, peer)
    if peer == core.id:
        return
    # Appends are limited in size, so keep sending until the window is full or no entry is left.
    while send_append(core, peer, empty_wanted=False):
        pass
    if peer == core.transferee and progress.match == core.log.last_index():
        core.logger.info(f"{core.id:x} sent MsgTimeoutNow to {peer:x} after received MsgAppResp")
        core.send(Message(MessageType.TIMEOUT_NOW, to=peer))


def _adapt_state(core: Core, message: Message, progress: Progress) -> None:
    if progress.state == ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state == ProgressState.REPLICATE:
        progress.inflights.free_to(message.index)
    elif progress.match + 1 >= core.log.first_index():
        # The peer can be served from the log again, whichever snapshot brought it this far.
        core.logger.debug(
            f"{core.id:x} recovered from needing snapshot, resumed sending replication messages to "
            f"{message.sender:x} [{printing.progress(progress)}]"
        )
        progress.become_probe()
        progress.become_replicate()


def handle_heartbeat_response(core: Core, message: Message, progress: Progress) -> None:
    progress.recently_active = True
    progress.flow_paused = False
    if progress.match < core.log.last_index() or progress.state == ProgressState.PROBE:
        send_append(core, message.sender)
    read_index.confirm(core, message)


def handle_snapshot_status(core: Core, message: Message, progress: Progress) -> None:
    """Record the outcome of a snapshot transfer. The next append waits for a response from the peer."""
    if progress.state != ProgressState.SNAPSHOT:
        return
    if message.reject:
        progress.pending_snapshot = 0
    progress.become_probe()
    outcome = "failed" if message.reject else "succeeded"
    core.logger.debug(
        f"{core.id:x} snapshot {outcome}, resumed sending replication messages to {message.sender:x} "
        f"[{printing.progress(progress)}]"
    )
    progress.flow_paused = True


def handle_unreachable(core: Core, message: Message, progress: Progress) -> None:
    """Go back to probing, because the appends in flight were probably lost."""
    if progress.state == ProgressState.REPLICATE:
        progress.become_probe()
    core.logger.debug(
        f"{core.id:x} failed to send message to {message.sender:x} because it is unreachable "
        f"[{printing.progress(progress)}]"
    )


# --- Leadership transfer --------------------------------------------------------------------------------------------


def handle_transfer_leader(core: Core, message: Message, progress: Progress) -> None:
    """Transfer leadership to the sender of `message` as soon as its log is up to date."""
    to = message.sender
    if not _may_transfer(core, to, progress):
        return
    core.logger.info(f"{core.id:x} [term {core.term}] starts to transfer leadership to {to:x}")
    core.election_elapsed = 0
    core.transferee = to
    if progress.match == core.log.last_index():
        core.send(Message(MessageType.TIMEOUT_NOW, to=to))
        core.logger.info(f"{core.id:x} sends MsgTimeoutNow to {to:x} immediately as {to:x} already has up-to-date log")
    else:
        send_append(core, to)


def _may_transfer(core: Core, to: int, progress: Progress) -> bool:
    if progress.is_learner:
        core.logger.debug(f"{core.id:x} is learner. Ignored transferring leadership")
        return False
    previous = core.transferee
    if previous == to:
        core.logger.info(
            f"{core.id:x} [term {core.term}] transfer leadership to {to:x} is in progress, "
            f"ignores request to same node {to:x}"
        )
        return False
    if previous != NONE:
        core.transferee = NONE
        core.logger.info(f"{core.id:x} [term {core.term}] abort previous transferring leadership to {previous:x}")
    if to == core.id:
        core.logger.debug(f"{core.id:x} is already leader. Ignored transferring leadership to self")
        return False
    return True


HANDLERS: Final[dict[MessageType, Callable[[Core, Message], None]]] = {
    MessageType.PROPOSAL: handle_proposal,
    MessageType.READ_INDEX: read_index.handle_read_index,
    MessageType.APPEND_RESPONSE: step_peer(handle_append_response),
    MessageType.HEARTBEAT_RESPONSE: step_peer(handle_heartbeat_response),
    MessageType.SNAPSHOT_STATUS: step_peer(handle_snapshot_status),
    MessageType.UNREACHABLE: step_peer(handle_unreachable),
    MessageType.TRANSFER_LEADER: step_peer(handle_transfer_leader),
}
