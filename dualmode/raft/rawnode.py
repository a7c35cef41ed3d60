"""The interface of the Raft core: messages, ticks and proposals go in, and Readys come out.

A `RawNode` has a single owner, and none of its methods blocks. The owner runs this cycle:

    while node.has_ready():
        ready = node.ready()
        persist, send, apply            (in the order that `Ready` describes)
        node.advance(ready)
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dualmode.raft import elections, follower, membership, proposals
from dualmode.raft.conf_change import AnyConfChange
from dualmode.raft.config import Config
from dualmode.raft.core import Core, RandomTimeout
from dualmode.raft.errors import LocalMessage, PeerNotFound, ProposalDropped, RaftError
from dualmode.raft.progress import Progress
from dualmode.raft.ready import EMPTY_HARD_STATE, Ready, accept, build
from dualmode.raft.step import entries_applied, snapshot_applied, step, tick
from dualmode.raft.storage import Storage
from dualmode.raft.tracker import Configuration
from dualmode.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    LOCAL_MESSAGES,
    NONE,
    RESPONSE_MESSAGES,
    ConfState,
    Entry,
    HardState,
    Logger,
    Message,
    MessageType,
    SoftState,
    StateType,
)

_LOCAL_THREADS: Final = frozenset({APPEND_THREAD, APPLY_THREAD})
#: Messages that may lack a term: forwarded requests need none, and an application may send its own snapshot.
_TERMLESS: Final = frozenset(
    {
        MessageType.PROPOSAL,
        MessageType.READ_INDEX,
        MessageType.TRANSFER_LEADER,
        MessageType.FORGET_LEADER,
        MessageType.SNAPSHOT,
    }
)


@dataclass(frozen=True, slots=True)
class Status:
    """A copy of a node's state. `progress` is empty unless the node is the leader."""

    id: int
    hard_state: HardState
    soft_state: SoftState
    applied: int
    transferee: int
    configuration: Configuration
    progress: dict[int, Progress]


def create_core(config: Config, storage: Storage, logger: Logger, random_timeout: RandomTimeout) -> Core:
    """Create a core that resumes from the state in `storage`. Raises `ValueError` for invalid settings."""
    config.check()
    hard_state, conf_state = storage.initial_state()
    core = Core(config, storage, logger, random_timeout)
    membership.restore_configuration(core, conf_state, core.log.last_index())
    if hard_state != EMPTY_HARD_STATE:
        _load_hard_state(core, hard_state)
    if config.applied > 0:
        core.log.applied_to(config.applied)
    core.become_follower(core.term, NONE)
    peers = ",".join(f"{voter:x}" for voter in core.tracker.configuration.voters())
    log = core.log
    logger.routine(
        f"newRaft {core.id:x} [peers: [{peers}], term: {core.term}, commit: {log.commit}, applied: {log.applied}, "
        f"lastindex: {log.last_index()}, lastterm: {log.last_term()}]"
    )
    return core


def _load_hard_state(core: Core, state: HardState) -> None:
    if not core.log.commit <= state.commit <= core.log.last_index():
        core.fatal(
            f"{core.id:x} state.commit {state.commit} is out of range [{core.log.commit}, {core.log.last_index()}]"
        )
    core.term, core.vote, core.log.commit = state


class RawNode:
    """A Raft node. `random_timeout(n)` returns an integer from 0 to n - 1 and is the only source of randomness.

    The owner applies committed entries in order, and calls `apply_conf_change` for each configuration change before it
    advances the Ready that contained it. Raises `ValueError` for invalid settings. Any method may raise
    `BrokenInvariant`.
    """

    def __init__(self, config: Config, storage: Storage, logger: Logger, random_timeout: RandomTimeout) -> None:
        self.core = create_core(config, storage, logger, random_timeout)
        self.id = config.id
        self._shown_soft = self.core.soft_state()
        self._shown_hard = self.core.hard_state()
        self._outstanding: Ready | None = None
        self._steps_on_advance: list[Message] = []
        #: The node's term and its last unstable entry when the outstanding Ready was taken.
        self._outstanding_term = 0
        self._outstanding_entry: Entry | None = None

    # --- Queries ----------------------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.core.term

    @property
    def vote(self) -> int:
        return self.core.vote

    @property
    def leader(self) -> int:
        """The ID of the known leader, or 0."""
        return self.core.leader

    @property
    def state(self) -> StateType:
        return self.core.state

    @property
    def committed(self) -> int:
        return self.core.log.commit

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log, whether or not it is on disk."""
        return self.core.log.last_index()

    @property
    def applied(self) -> int:
        """The index up to which entries have been reported as applied."""
        return self.core.log.applied

    def status(self) -> Status:
        core = self.core
        leading = core.state == StateType.LEADER
        progress = {peer: record.clone() for peer, record in core.tracker.progress.items()} if leading else {}
        return Status(
            core.id,
            core.hard_state(),
            core.soft_state(),
            core.log.applied,
            core.transferee,
            core.tracker.configuration.clone(),
            progress,
        )

    # --- Input ------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the node's logical clock by one tick."""
        tick(self.core)

    def step(self, message: Message) -> None:
        """Process a message from a peer or a local thread. Raises `RaftError` if the message is rejected."""
        if message.sender not in _LOCAL_THREADS:
            if message.type in LOCAL_MESSAGES:
                raise LocalMessage
            if message.type in RESPONSE_MESSAGES and message.sender not in self.core.tracker.progress:
                raise PeerNotFound
            _check_from_peer(message)
        step(self.core, message)

    def campaign(self) -> None:
        """Start an election immediately."""
        step(self.core, Message(MessageType.HUP))

    def campaign_in(self, term: int) -> None:
        """Start an election in a later `term`, which voters treat like a transfer of the leadership to this node."""
        self.core.become_follower(term - 1, NONE)
        elections.hup(self.core, transfer=True)

    def propose(self, data: bytes) -> None:
        """Propose one entry, forwarding it to the leader if necessary. Raises `ProposalDropped`."""
        self._propose_entry(Entry(data=data))

    @property
    def takes_changes(self) -> bool:
        """Whether a configuration change may be proposed now.

        A leader accepts one only after the previous one has been applied. A follower cannot know, so it always tries.
        """
        core = self.core
        return core.state != StateType.LEADER or core.pending_conf_index <= core.log.applied

    def propose_conf_change(self, change: AnyConfChange) -> None:
        """Propose a configuration change. Raises `ProposalDropped`.

        A leader that cannot accept the change now commits an empty entry instead.
        """
        self._propose_entry(change.entry())

    def _propose_entry(self, entry: Entry) -> None:
        step(self.core, Message(MessageType.PROPOSAL, sender=self.id, entries=[entry]))

    def propose_many(self, batch: Sequence[bytes]) -> int:
        """Propose several entries on the leader, and return the index of the first. Raises `ProposalDropped`."""
        if self.core.state != StateType.LEADER or not batch:
            raise ProposalDropped
        return proposals.propose_many(self.core, batch)

    def forward_many(self, batch: Sequence[bytes]) -> None:
        """Send entries to the leader, to be appended in the current term or never. Raises `ProposalDropped`."""
        if self.core.state != StateType.FOLLOWER or not batch:
            raise ProposalDropped
        follower.forward_in_term(self.core, [Entry(data=data) for data in batch])

    def read_index(self, context: bytes) -> None:
        """Request the index that must be applied before a read is linearizable.

        A later Ready contains a `ReadState` with this `context`. If the leader is lost first, the caller must ask
        again.
        """
        step(self.core, Message(MessageType.READ_INDEX, entries=[Entry(data=context)]))

    def transfer_leader(self, to: int) -> None:
        """Ask the leader to transfer leadership to node `to`."""
        step(self.core, Message(MessageType.TRANSFER_LEADER, sender=to))

    def report_unreachable(self, peer: int) -> None:
        """Report that a message to `peer` could not be sent."""
        step(self.core, Message(MessageType.UNREACHABLE, sender=peer))

    def report_down(self, peer: int) -> None:
        """Report that the process of `peer` appears to have exited. If it is the leader, the pre-vote starts early."""
        elections.handle_peer_down(self.core, peer)

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Report whether a snapshot reached `peer`. This must be called for every snapshot message."""
        step(self.core, Message(MessageType.SNAPSHOT_STATUS, sender=peer, reject=not ok))

    def apply_conf_change(self, change: AnyConfChange, index: int = 0) -> ConfState:
        """Apply a committed change, and return the configuration to store with the next snapshot.

        An owner that steps messages between `ready` and the end of applying must pass the `index` of the change's
        entry. If a snapshot that already includes the change has arrived meanwhile, the change is skipped.

        This call may request a snapshot from the storage. That snapshot must not claim `index` yet, because it still
        has the previous configuration.
        """
        if 0 < index <= self.core.restored_index:
            return self.core.tracker.configuration.conf_state()
        return membership.apply_change(self.core, change.as_v2())

    # --- Output -----------------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        core = self.core
        unstable = core.log.unstable
        hard = core.term, core.vote, core.log.commit
        return bool(
            core.messages
            or core.messages_after_append
            or core.read_states
            or unstable.in_progress < unstable.offset + len(unstable.entries)
            or (hard != self._shown_hard and hard != EMPTY_HARD_STATE)
            or core.log.has_next_committed(allow_unstable=not core.config.async_storage_writes)
            or (core.leader, core.state) != self._shown_soft
            or unstable.next_snapshot() is not None
        )

    def ready(self) -> Ready:
        """Return the pending work. Unless storage writes are asynchronous, call `advance` before calling this again."""
        if self._outstanding is not None:
            self.core.fatal("two accepted Ready structs without call to Advance")
        ready = build(self.core, self._shown_soft, self._shown_hard)
        if ready.soft_state is not None:
            self._shown_soft = ready.soft_state
        if ready.hard_state is not None:
            self._shown_hard = ready.hard_state
        self._steps_on_advance = accept(self.core, ready)
        if not self.core.config.async_storage_writes:
            unstable = self.core.log.unstable.entries
            self._outstanding, self._outstanding_term = ready, self.core.term
            self._outstanding_entry = unstable[-1] if unstable else None
        return ready

    def advance(self, ready: Ready, applied: int | None = None) -> None:
        """Report that `ready` has been persisted and applied. `applied` is as for `report_applied`."""
        if self.core.config.async_storage_writes:
            self.core.fatal("Advance must not be called when using AsyncStorageWrites")
        assert ready is self._outstanding, "advance must be called with the Ready that was taken last"
        self._outstanding = None
        core, written = self.core, self._outstanding_entry
        for message in self._steps_on_advance:
            self._step_own(message)
        # Entries written in an earlier term may have been overwritten since. The next Ready covers them.
        if written is not None and core.term == self._outstanding_term:
            core.log.unstable.stable_to(written.index, written.term)
        if ready.snapshot is not None:
            snapshot_applied(core, ready.snapshot)
        self.report_applied(ready.committed_entries, applied)

    def report_written(self, responses: list[Message]) -> list[Message]:
        """Process the `responses` of storage appends that are now durable, and return those to send to peers."""
        own_id, unstable = self.id, self.core.log.unstable
        to_peers: list[Message] = []
        for message in responses:
            if message.to != own_id:
                to_peers.append(message)
            elif (
                message.type is not MessageType.STORAGE_APPEND_RESPONSE
                or message.index >= unstable.offset  # Otherwise it repeats an earlier one, which Raft would log.
                or message.snapshot is not None
            ):
                self._step_own(message)
        return to_peers

    def report_applied(self, entries: list[Entry], applied: int | None = None) -> None:
        """Report that the committed `entries` of a Ready have been applied.

        If an entry takes long to apply, pass the index of the entry before it as `applied`. The remaining committed
        entries are then withheld until `resume_applying` is called, while everything else continues.
        """
        if applied is not None and entries and applied < entries[-1].index:
            first_index = entries[0].index
            entries = entries[: max(applied + 1 - first_index, 0)]
            self.core.log.hold(first_index - 1 + len(entries))
        if entries:
            entries_applied(self.core, entries)

    def _step_own(self, message: Message) -> None:
        try:
            step(self.core, message)
        except RaftError as error:
            self.core.logger.debug(f"{self.id:x} own {message.type.printed} was refused: {error}")

    def resume_applying(self) -> None:
        """Resume the delivery of committed entries after a partial `report_applied`."""
        self.core.log.is_held = False


def _check_from_peer(message: Message) -> None:
    """Raise `RaftError` for a message that no correct peer sends, before it can break an invariant."""
    kind = message.type
    if message.term == 0 and kind not in _TERMLESS:
        raise RaftError(f"raft: {kind.printed} from {message.sender:x} has no term")
    if kind == MessageType.PROPOSAL and not message.entries:
        raise RaftError(f"raft: MsgProp from {message.sender:x} has no entries")
    if kind == MessageType.APPEND:
        for position, entry in enumerate(message.entries):
            index = message.index + 1 + position
            if entry.index != index:
                raise RaftError(
                    f"raft: MsgApp from {message.sender:x} after {message.index} has entry {entry.index} at {index}"
                )
