"""The Ready: the work that a Raft node hands to its owner.

A Ready reflects the moment at which it was taken. Later steps do not modify it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dualmode.raft import printing
from dualmode.raft.core import Core
from dualmode.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    Entry,
    HardState,
    Message,
    MessageType,
    ReadState,
    Snapshot,
    SoftState,
)

EMPTY_HARD_STATE: Final = HardState()


@dataclass(slots=True, eq=False, init=False)
class Ready:
    """One batch of work for the owner of a Raft node.

    The owner writes `hard_state`, `entries` and `snapshot` to disk, syncing if `must_sync` is set. It sends `messages`,
    which a leader may do while it writes and a follower only afterwards. It then applies `committed_entries` and calls
    `advance`. With asynchronous storage writes, writing and applying are requested by messages to two local threads
    instead.
    """

    #: Set if the leader or the role has changed.
    soft_state: SoftState | None
    #: Set if the term, the vote or the commit index has changed.
    hard_state: HardState | None
    read_states: list[ReadState]
    entries: list[Entry]
    snapshot: Snapshot | None
    committed_entries: list[Entry]
    messages: list[Message]
    must_sync: bool

    def __init__(
        self,
        soft_state: SoftState | None = None,
        hard_state: HardState | None = None,
        read_states: list[ReadState] | None = None,
        entries: list[Entry] | None = None,
        snapshot: Snapshot | None = None,
        committed_entries: list[Entry] | None = None,
        messages: list[Message] | None = None,
        must_sync: bool = False,
    ) -> None:
        self.soft_state = soft_state
        self.hard_state = hard_state
        self.read_states = [] if read_states is None else read_states
        self.entries = [] if entries is None else entries
        self.snapshot = snapshot
        self.committed_entries = [] if committed_entries is None else committed_entries
        self.messages = [] if messages is None else messages
        self.must_sync = must_sync

    def take_responses(self) -> list[Message]:
        """Remove the messages to the local threads, and return the responses that must wait for this Ready's write.

        This is for an owner with asynchronous storage writes that takes the work from the other fields.
        """
        messages = self.messages
        if messages and messages[-1].type is MessageType.STORAGE_APPLY:
            messages.pop()
        if messages and messages[-1].type is MessageType.STORAGE_APPEND:
            return list(messages.pop().responses)
        return []

    def empty(self) -> bool:
        """Return whether there is nothing to do."""
        return not (
            self.soft_state
            or self.hard_state
            or self.read_states
            or self.entries
            or self.snapshot
            or self.committed_entries
            or self.messages
        )

    def describe(self) -> str:
        """Format the Ready as in etcd's test transcripts."""
        if self.empty():
            return "<empty Ready>"
        lines = [f"Ready MustSync={'true' if self.must_sync else 'false'}:"]
        if self.soft_state is not None:
            lines.append(printing.soft_state(self.soft_state))
        if self.hard_state is not None:
            lines.append(f"HardState {printing.hard_state(self.hard_state)}")
        if self.read_states:
            lines.append(f"ReadStates {printing.read_states(self.read_states)}")
        if self.entries:
            lines += ["Entries:", *printing.entries(self.entries)]
        if self.snapshot is not None:
            lines.append(f"Snapshot {printing.snapshot(self.snapshot)}")
        if self.committed_entries:
            lines += ["CommittedEntries:", *printing.entries(self.committed_entries)]
        if self.messages:
            lines += ["Messages:", *map(printing.message, self.messages)]
        return "\n".join(lines) + "\n"


def build(core: Core, shown_soft: SoftState, shown_hard: HardState) -> Ready:
    """Collect the pending work. Call `accept` before doing anything else with the core."""
    asynchronous, log = core.config.async_storage_writes, core.log
    # Most Readys carry no new state, so compare tuples and create the state objects only when they have changed.
    hard = core.term, core.vote, log.commit
    entries = log.unstable.next_entries()
    ready = Ready(
        core.soft_state() if (core.leader, core.state) != shown_soft else None,
        core.hard_state() if hard != shown_hard and hard != EMPTY_HARD_STATE else None,
        core.read_states,
        entries,
        log.unstable.next_snapshot(),
        log.next_committed(not asynchronous),
        core.messages,
        bool(entries) or core.term != shown_hard.term or core.vote != shown_hard.vote,
    )
    if asynchronous:
        ready.messages += _work_for_threads(core, ready)
    elif core.messages_after_append:
        ready.messages += [message for message in core.messages_after_append if message.to != core.id]
    return ready


def _work_for_threads(core: Core, ready: Ready) -> list[Message]:
    work = []
    if ready.entries or ready.hard_state or ready.snapshot or core.messages_after_append:
        work.append(_storage_append(core, ready))
    if ready.committed_entries:
        work.append(_storage_apply(core, ready.committed_entries))
    return work


def accept(core: Core, ready: Ready) -> list[Message]:
    """Record that `ready` has been handed out, and return the node's responses to itself, for `advance` to step."""
    asynchronous = core.config.async_storage_writes
    steps: list[Message] = []
    if not asynchronous and core.messages_after_append:
        steps = [message for message in core.messages_after_append if message.to == core.id]
    core.read_states = []
    core.messages = []
    core.messages_after_append = []
    core.log.unstable.accept_in_progress()
    if ready.committed_entries:
        core.log.accept_applying(ready.committed_entries, allow_unstable=not asynchronous)
    return steps


def _storage_append(core: Core, ready: Ready) -> Message:
    """Build the message that tells the append thread to write and then to deliver the dependent responses."""
    hard = ready.hard_state or EMPTY_HARD_STATE
    responses = list(core.messages_after_append)
    if core.log.unstable.entries or ready.snapshot:
        responses.append(_storage_append_response(core, ready.snapshot))
    return Message(
        MessageType.STORAGE_APPEND,
        to=APPEND_THREAD,
        sender=core.id,
        entries=ready.entries,
        term=hard.term,
        vote=hard.vote,
        commit=hard.commit,
        snapshot=ready.snapshot,
        responses=responses,
    )


def _storage_append_response(core: Core, snapshot: Snapshot | None) -> Message:
    """Build the response that reports how far the log is on disk once all writes so far have completed.

    It names the last entry even if this Ready has no entries. Acknowledgements from an earlier term are ignored, so
    writes that were in progress when the term changed need a new one.
    """
    response = Message(MessageType.STORAGE_APPEND_RESPONSE, core.id, APPEND_THREAD, core.term, snapshot=snapshot)
    if core.log.unstable.entries:
        last = core.log.unstable.entries[-1]
        response.index = last.index
        response.log_term = last.term
    return response


def _storage_apply(core: Core, entries: list[Entry]) -> Message:
    return Message(
        MessageType.STORAGE_APPLY,
        to=APPLY_THREAD,
        sender=core.id,
        entries=entries,
        responses=[Message(MessageType.STORAGE_APPLY_RESPONSE, to=core.id, sender=APPLY_THREAD, entries=entries)],
    )
