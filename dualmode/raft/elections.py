"""Elections: campaigning, granting votes and counting them."""

from __future__ import annotations

from dualmode.raft.config import ReadOnlyOption
from dualmode.raft.core import Core
from dualmode.raft.quorum import VoteResult
from dualmode.raft.replication import become_leader, broadcast_append
from dualmode.raft.types import (
    CAMPAIGN_TRANSFER,
    NONE,
    EntryType,
    Message,
    MessageType,
    StateType,
)


def hup(core: Core, *, transfer: bool = False) -> None:
    """Start an election if this node is allowed to. A leadership transfer skips the pre-vote."""
    if core.state == StateType.LEADER:
        core.logger.debug(f"{core.id:x} ignoring MsgHup because already leader")
        return
    if not core.promotable():
        core.logger.warning(f"{core.id:x} is unpromotable and can not campaign")
        return
    if _has_unapplied_changes(core):
        core.logger.warning(
            f"{core.id:x} cannot campaign at term {core.term} since there are still pending configuration changes "
            "to apply"
        )
        return
    core.logger.info(f"{core.id:x} is starting a new election at term {core.term}")
    campaign(core, pre_election=core.config.pre_vote and not transfer, transfer=transfer)


def handle_peer_down(core: Core, peer: int) -> None:
    """Start the pre-vote now if `peer`, whose process appears to have exited, is this follower's leader.

    The report may be wrong. That is harmless, because nodes that still follow the leader ignore pre-votes, and a
    pre-vote changes no term. Without pre-vote, or with lease-based reads, it would not be, so nothing happens.

    etcd members do not elect early, and neither do members that reach the leader through a TCP proxy that keeps
    accepting connections. Both wait for the election timeout.
    """
    config = core.config
    if core.state != StateType.FOLLOWER or core.leader != peer:
        return
    if not config.pre_vote or not config.check_quorum or config.read_only == ReadOnlyOption.LEASE_BASED:
        return
    core.logger.info(f"{core.id:x} lost leader {peer:x} at term {core.term}: it refuses connections")
    core.leader = NONE
    if core.promotable() and not _has_unapplied_changes(core):
        campaign(core, pre_election=True)
        core.is_early_candidate = True


def repeat_pre_votes(core: Core) -> None:
    """Send the pre-vote again to the voters that have not responded, which may have lost the leader since."""
    for voter in core.tracker.configuration.voters():
        if voter != core.id and voter not in core.tracker.votes:
            _request_pre_vote(core, voter)


def _request_pre_vote(core: Core, voter: int) -> None:
    log = core.log
    core.send(
        Message(MessageType.PRE_VOTE, voter, term=core.term + 1, index=log.last_index(), log_term=log.last_term())
    )


def _has_unapplied_changes(core: Core) -> bool:
    """Return whether a committed configuration change is unapplied, so the set of voters may be out of date."""
    log = core.log
    return any(entry.type != EntryType.NORMAL for entry in log.scan(log.applied + 1, log.commit + 1))


def campaign(core: Core, *, pre_election: bool, transfer: bool = False) -> None:
    """Request a vote or pre-vote from every voter. The node's own vote counts only once it is on disk."""
    if not core.promotable():
        core.logger.warning(f"{core.id:x} is unpromotable; campaign() should have been called")
    if pre_election:
        core.become_pre_candidate()
        request, response, term = MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESPONSE, core.term + 1
    else:
        core.become_candidate()
        request, response, term = MessageType.VOTE, MessageType.VOTE_RESPONSE, core.term
    last_index, last_term = core.log.last_index(), core.log.last_term()
    for voter in core.tracker.configuration.voters():
        if voter == core.id:
            core.send(Message(response, to=voter, term=term))
            continue
        core.logger.routine(
            f"{core.id:x} [logterm: {last_term}, index: {last_index}] sent {request.printed} request to {voter:x} "
            f"at term {core.term}"
        )
        context = CAMPAIGN_TRANSFER if transfer else b""
        core.send(Message(request, to=voter, term=term, index=last_index, log_term=last_term, context=context))


def handle_vote_request(core: Core, message: Message) -> None:
    """Grant or reject a vote for the current term, or a pre-vote for the current or a later term."""
    if core.is_early_candidate and message.type == MessageType.PRE_VOTE and message.term == core.term + 1:
        # All followers notice a dead leader at the same moment. To avoid a split vote, only the one with the most
        # up-to-date log, and among those the lowest ID, remains a pre-candidate.
        if (core.log.last_term(), core.log.last_index(), -core.id) > (message.log_term, message.index, -message.sender):
            _request_pre_vote(core, message.sender)
            return
        core.become_follower(core.term, NONE)
    may_vote = (
        core.vote == message.sender
        or (core.vote == NONE and core.leader == NONE)
        or (message.type == MessageType.PRE_VOTE and message.term > core.term)
    )
    granted = may_vote and core.log.up_to_date(message.index, message.log_term)
    log_vote(core, message, "cast" if granted else "rejected", "for" if granted else "from")
    # A granted response carries the requested term, which for a pre-vote is later than this node's.
    term = message.term if granted else core.term
    core.send(Message(response_type(message), to=message.sender, term=term, reject=not granted))
    if granted and message.type == MessageType.VOTE:
        core.election_elapsed = 0
        core.vote = message.sender


def response_type(message: Message) -> MessageType:
    return MessageType.VOTE_RESPONSE if message.type == MessageType.VOTE else MessageType.PRE_VOTE_RESPONSE


def log_vote(core: Core, message: Message, did: str, preposition: str) -> None:
    core.logger.info(
        f"{core.describe_log_and_vote()} {did} {message.type.printed} {preposition} {message.sender:x} "
        f"[logterm: {message.log_term}, index: {message.index}] at term {core.term}"
    )


def _log_votes(core: Core, text: str, has_rejection: bool) -> None:
    if has_rejection:
        core.logger.info(f"{core.id:x} {text}")
    else:
        core.logger.routine(f"{core.id:x} {text}")


def handle_vote_response(core: Core, message: Message) -> None:
    """Count a response to this node's vote or pre-vote request, and act on the result once it is decided."""
    wanted = MessageType.VOTE_RESPONSE if core.state == StateType.CANDIDATE else MessageType.PRE_VOTE_RESPONSE
    if message.type != wanted:
        return
    response = f"{wanted.printed} rejection" if message.reject else wanted.printed
    _log_votes(core, f"received {response} from {message.sender:x} at term {core.term}", message.reject)
    core.tracker.record_vote(message.sender, not message.reject)
    granted, rejected, result = core.tracker.tally()
    _log_votes(core, f"has received {granted} {wanted.printed} votes and {rejected} vote rejections", rejected > 0)
    if result == VoteResult.WON:
        if core.state == StateType.PRE_CANDIDATE:
            campaign(core, pre_election=False)
        else:
            become_leader(core)
            broadcast_append(core)
    elif result == VoteResult.LOST:
        core.become_follower(core.term, NONE)
