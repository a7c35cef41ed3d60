"""The leader's side of ReadIndex, which makes reads linearizable without a log entry."""

from __future__ import annotations

from dualmode.raft import quorum
from dualmode.raft.config import ReadOnlyOption
from dualmode.raft.core import Core
from dualmode.raft.replication import broadcast_heartbeat, committed_in_own_term
from dualmode.raft.types import NONE, Message, MessageType, ReadState


def handle_read_index(core: Core, request: Message) -> None:
    """Respond with the commit index, once it is confirmed that this node is still the leader.

    Requests wait for the leader's first commit, before which it may not know what its predecessors committed. This also
    applies to a single voter, whose stored commit index may be out of date after a restart.
    """
    if not request.entries:
        return
    if not committed_in_own_term(core):
        core.reads.postponed.append(request)
        return
    _serve(core, request)


def _serve(core: Core, request: Message) -> None:
    if (
        (core.tracker.singleton and core.id in core.tracker.configuration.incoming)  # A removed leader may still lead.
        or core.config.read_only == ReadOnlyOption.LEASE_BASED
        or _is_confirmed_by_requester(core, request)
    ):
        _respond(core, core.log.commit, request)
        return
    core.reads.add(core.log.commit, request)
    core.reads.acknowledge_all(core.id)
    broadcast_heartbeat(core)


def _is_confirmed_by_requester(core: Core, request: Message) -> bool:
    """Return whether the leader and the requester form a quorum, as they do among three voters.

    Heartbeats prove that a quorum had not reached a later term when the read began. The requester proves that for
    itself, because it discards a response from a term lower than its own. etcd's members do the same.
    """
    if not core.config.requester_confirms_read or request.sender in (NONE, core.id):
        return False
    configuration = core.tracker.configuration
    votes = {core.id: True, request.sender: True}
    return quorum.joint_vote(configuration.incoming, configuration.outgoing, votes) == quorum.VoteResult.WON


def release_postponed(core: Core) -> None:
    """Serve the requests that were waiting for the leader's first commit."""
    if not core.reads.postponed:
        return
    if not committed_in_own_term(core):
        core.logger.error("pending MsgReadIndex should be released only after first commit in current term")
        return
    waiting, core.reads.postponed = core.reads.postponed, []
    for request in waiting:
        _serve(core, request)


def confirm(core: Core, response: Message) -> None:
    """Count a heartbeat response, and respond to the requests that a quorum has now confirmed."""
    if core.config.read_only != ReadOnlyOption.SAFE or not response.context:
        return
    core.reads.acknowledge(response.sender, response.context)
    release_confirmed(core)


def release_confirmed(core: Core) -> None:
    """Respond to the requests that a quorum of the current configuration has confirmed."""
    configuration = core.tracker.configuration
    position = quorum.joint_committed(configuration.incoming, configuration.outgoing, core.reads.acknowledged)
    for index, request in core.reads.release(position):
        _respond(core, index, request)


def _respond(core: Core, index: int, request: Message) -> None:
    if request.sender in (NONE, core.id):
        core.read_states.append(ReadState(index, request.entries[0].data))
    else:
        core.send(Message(MessageType.READ_INDEX_RESPONSE, to=request.sender, index=index, entries=request.entries))
