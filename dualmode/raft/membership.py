"""Configuration changes: computing the new configuration, and activating it."""

from __future__ import annotations

from collections.abc import Iterable

from dualmode.raft import printing
from dualmode.raft.conf_change import ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2
from dualmode.raft.core import Core
from dualmode.raft.errors import ConfChangeRefused, ProposalDropped
from dualmode.raft.progress import Progress
from dualmode.raft.proposals import propose
from dualmode.raft.read_index import release_confirmed
from dualmode.raft.replication import broadcast_append, maybe_commit, send_append
from dualmode.raft.tracker import Configuration, ProgressMap, Tracker
from dualmode.raft.types import NONE, ConfState, Entry, EntryType, StateType

Outcome = tuple[Configuration, ProgressMap]


def apply_change(core: Core, change: ConfChangeV2) -> ConfState:
    """Apply a committed change and return the new configuration. An invalid change is fatal at this point."""
    auto = change.transition == ConfChangeTransition.AUTO
    try:
        changer = Changer(core.tracker, core.log.last_index())
        if auto and not change.changes:
            outcome = changer.leave_joint()
        elif not auto or len(change.changes) > 1:
            auto_leave = change.transition != ConfChangeTransition.JOINT_EXPLICIT
            outcome = changer.enter_joint(auto_leave, change.changes)
        else:
            outcome = changer.simple(change.changes)
    except ConfChangeRefused as error:
        core.fatal(str(error))
    core.tracker.install(*outcome)
    return activate(core)


def restore_configuration(core: Core, state: ConfState, last_index: int) -> None:
    """Install the configuration `state` in the empty tracker. It is fatal if the result differs from `state`."""
    try:
        restore(core.tracker, last_index, state)
    except ConfChangeRefused as error:
        core.fatal(f"unable to restore config {printing.conf_state(state)}: {error}")
    restored = activate(core)
    wanted = ConfState(
        tuple(sorted(state.voters)),
        tuple(sorted(state.learners)),
        tuple(sorted(state.voters_outgoing)),
        tuple(sorted(state.learners_next)),
        state.auto_leave,
    )
    if restored != wanted:
        core.fatal(
            f"restored config {printing.conf_state(restored)} differs from the stored {printing.conf_state(wanted)}"
        )


def activate(core: Core) -> ConfState:
    """Act on a newly installed configuration, whose quorum may commit more and whose new peers need an append."""
    tracker = core.tracker
    core.logger.routine(f"{core.id:x} switched to configuration {printing.configuration(tracker.configuration)}")
    state = tracker.configuration.conf_state()
    own = tracker.progress.get(core.id)
    core.is_learner = own is not None and own.is_learner
    if core.state != StateType.LEADER:
        return state
    if own is None or own.is_learner:
        if core.config.step_down_on_removal:
            core.become_follower(core.term, NONE)
        # Without step_down_on_removal, it remains the leader until another node takes over.
        return state
    if not tracker.configuration.incoming:
        return state
    if maybe_commit(core):
        broadcast_append(core)
    else:
        for peer in tracker.others(core.id):
            send_append(core, peer, empty_wanted=False)
    release_confirmed(core)  # A leader that remains alone receives no heartbeat response that would do this.
    if core.transferee != NONE and core.transferee not in tracker.configuration.voters():
        core.transferee = NONE
    return state


def leave_automatically(core: Core) -> None:
    """Propose to leave an auto-leave joint configuration, once the leader has applied the change that entered it."""
    configuration = core.tracker.configuration
    if not configuration.auto_leave or core.state != StateType.LEADER or core.log.applied < core.pending_conf_index:
        return
    text = f"initiating automatic transition out of joint configuration {printing.configuration(configuration)}"
    try:
        propose(core, [Entry(EntryType.CONF_CHANGE_V2)])
    except ProposalDropped as error:
        core.logger.debug(f"not {text}: {error}")
    else:
        core.logger.info(text)


class Changer:
    """Computes a new configuration and progress map from copies of those in `tracker`.

    The caller installs the result, so a rejected change has no effect. `last_index` is where probing of a new node
    starts.
    """

    def __init__(self, tracker: Tracker, last_index: int) -> None:
        self._tracker = tracker
        self._last_index = last_index
        check_invariants(tracker.configuration, tracker.progress)
        self._configuration = tracker.configuration.clone()
        self._progress = {peer: record.clone() for peer, record in tracker.progress.items()}

    def simple(self, changes: Iterable[ConfChangeSingle]) -> Outcome:
        """Apply changes that add or remove at most one voter, so that old and new majorities always overlap."""
        if self._configuration.joint:
            raise ConfChangeRefused("can't apply simple config change in joint config")
        before = set(self._configuration.incoming)
        self._apply(changes)
        if len(before ^ self._configuration.incoming) > 1:
            raise ConfChangeRefused("more than one voter changed without entering joint config")
        return self._outcome()

    def enter_joint(self, auto_leave: bool, changes: Iterable[ConfChangeSingle]) -> Outcome:
        """Enter a joint configuration, in which decisions need a majority of both the old and the new voters."""
        if self._configuration.joint:
            raise ConfChangeRefused("config is already joint")
        if not self._configuration.incoming:
            raise ConfChangeRefused("can't make a zero-voter config joint")
        self._configuration.outgoing = set(self._configuration.incoming)
        self._apply(changes)
        self._configuration.auto_leave = auto_leave
        return self._outcome()

    def leave_joint(self) -> Outcome:
        """Leave the joint configuration: drop the old voters and demote those that were to become learners."""
        configuration = self._configuration
        if not configuration.joint:
            raise ConfChangeRefused("can't leave a non-joint config")
        for learner in configuration.learners_next:
            configuration.learners.add(learner)
            self._progress[learner].is_learner = True
        for voter in configuration.outgoing - configuration.incoming - configuration.learners:
            del self._progress[voter]
        configuration.learners_next = set()
        configuration.outgoing = set()
        configuration.auto_leave = False
        return self._outcome()

    def _outcome(self) -> Outcome:
        check_invariants(self._configuration, self._progress)
        return self._configuration, self._progress

    def _apply(self, changes: Iterable[ConfChangeSingle]) -> None:
        for change in changes:
            if change.node_id == 0:
                continue
            if change.type == ConfChangeType.ADD_NODE:
                self._make_voter(change.node_id)
            elif change.type == ConfChangeType.ADD_LEARNER_NODE:
                self._make_learner(change.node_id)
            elif change.type == ConfChangeType.REMOVE_NODE:
                self._remove(change.node_id)
        if not self._configuration.incoming:
            raise ConfChangeRefused("removed all voters")

    def _new_progress(self, node: int, learner: bool) -> None:
        """Start tracking `node`. It counts as active at first, so that check-quorum gives it time to respond."""
        next_index = max(self._last_index, 1)
        self._progress[node] = Progress(next_index, self._tracker.new_inflights(), learner=learner, active=True)

    def _make_voter(self, node: int) -> None:
        if node in self._progress:
            self._progress[node].is_learner = False
            self._configuration.learners.discard(node)
            self._configuration.learners_next.discard(node)
        else:
            self._new_progress(node, learner=False)
        self._configuration.incoming.add(node)

    def _make_learner(self, node: int) -> None:
        """Make `node` a learner. An outgoing voter becomes one only when the joint configuration is left."""
        record = self._progress.get(node)
        if record is None:
            self._new_progress(node, learner=True)
            self._configuration.learners.add(node)
            return
        if record.is_learner:
            return
        self._remove(node)
        self._progress[node] = record
        if node in self._configuration.outgoing:
            self._configuration.learners_next.add(node)
        else:
            record.is_learner = True
            self._configuration.learners.add(node)

    def _remove(self, node: int) -> None:
        if node not in self._progress:
            return
        self._configuration.incoming.discard(node)
        self._configuration.learners.discard(node)
        self._configuration.learners_next.discard(node)
        if node not in self._configuration.outgoing:
            del self._progress[node]


def check_invariants(configuration: Configuration, progress: ProgressMap) -> None:
    """Raise `ConfChangeRefused` if the configuration is inconsistent."""
    incoming, outgoing = configuration.incoming, configuration.outgoing
    for node in sorted(incoming | outgoing | configuration.learners | configuration.learners_next):
        if node not in progress:
            raise ConfChangeRefused(f"no progress for {node}")
    for node in sorted(configuration.learners_next):
        if node not in outgoing:
            raise ConfChangeRefused(f"{node} is in LearnersNext, but not Voters[1]")
        if progress[node].is_learner:
            raise ConfChangeRefused(f"{node} is in LearnersNext, but is already marked as learner")
    for node in sorted(configuration.learners):
        if node in outgoing:
            raise ConfChangeRefused(f"{node} is in Learners and Voters[1]")
        if node in incoming:
            raise ConfChangeRefused(f"{node} is in Learners and Voters[0]")
        if not progress[node].is_learner:
            raise ConfChangeRefused(f"{node} is in Learners, but is not marked as learner")
    if not configuration.joint:
        # etcd also checks that the outgoing voters are nil. Here they are an empty set by definition.
        if configuration.learners_next:
            raise ConfChangeRefused("cfg.LearnersNext must be nil when not joint")
        if configuration.auto_leave:
            raise ConfChangeRefused("AutoLeave must be false when not joint")


def restore(tracker: Tracker, last_index: int, state: ConfState) -> None:
    """Build the configuration `state` in the empty `tracker`. Raises `ConfChangeRefused`.

    It is built from ordinary changes, so a snapshot cannot produce a configuration that changes could not.
    """

    def single(kind: ConfChangeType, nodes: Iterable[int]) -> list[ConfChangeSingle]:
        return [ConfChangeSingle(kind, node) for node in nodes]

    incoming = single(ConfChangeType.ADD_NODE, state.voters)
    learners = single(ConfChangeType.ADD_LEARNER_NODE, (*state.learners, *state.learners_next))
    if not state.voters_outgoing:
        for change in incoming + learners:
            tracker.install(*Changer(tracker, last_index).simple([change]))
        return
    for change in single(ConfChangeType.ADD_NODE, state.voters_outgoing):
        tracker.install(*Changer(tracker, last_index).simple([change]))
    removals = single(ConfChangeType.REMOVE_NODE, state.voters_outgoing)
    changer = Changer(tracker, last_index)
    tracker.install(*changer.enter_joint(state.auto_leave, removals + incoming + learners))
