"""The check that a member vouches only for what it has synced.

A vote or an acknowledgement that precedes its sync loses data only if the power fails within milliseconds and further
faults follow, which few runs achieve. Every message is therefore compared with the synced part of the sender's log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from dualmode.raft import HardState, Message, MessageType
from tests.sim.trace import Violation

if TYPE_CHECKING:
    from tests.sim.node import MemberProcess


class SyncedLog:
    """Follows the appends and syncs of one member's write-ahead log, and checks the messages that the member sends."""

    def __init__(self, process: MemberProcess) -> None:
        self._name = process.node.name
        self._node = process.member.replica.node
        self._wal: Any = process.opened.wal
        storage = process.opened.raft_storage
        #: The synced hard state, last index and term of each entry. A start syncs all that it has read.
        self._state = storage.hard_state
        self._last_index = storage.last_index()
        self._terms = {index: storage.term(index) for index in range(storage.first_index(), self._last_index + 1)}
        self._appended_terms: dict[int, int] = {}
        self._follow_log()
        self._check_messages(process.transport)

    def _follow_log(self) -> None:
        wal = self._wal
        append, mark_synced = wal.append, wal._mark_synced

        def appended(entries: Sequence[Any], hard_state: HardState | None = None) -> bool:
            must_sync: bool = append(entries, hard_state)
            self._appended_terms.update((entry.index, entry.term) for entry in entries)
            return must_sync

        def synced() -> None:
            mark_synced()
            self._terms.update(self._appended_terms)
            self._appended_terms.clear()
            self._state, self._last_index = HardState(*wal._state or ()), wal.last_index

        wal.append, wal._mark_synced = appended, synced

    def _check_messages(self, transport: Any) -> None:
        send = transport.send

        def checked(messages: Sequence[Message]) -> None:
            for message in messages:
                self._check(message)
            send(messages)

        transport.send = checked

    def _check(self, message: Message) -> None:
        kind, node, state = message.type, self._node, self._state
        if kind in (MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESPONSE) or message.term < state.term:
            return  # A pre-vote promises nothing, and a later term was only entered with all of this one's promises.
        is_vote = kind is MessageType.VOTE or (kind is MessageType.VOTE_RESPONSE and not message.reject)
        if is_vote and (message.term > state.term or not state.vote):
            raise Violation(f"{self._name} casts its vote in term {message.term} before the sync")
        if message.term > state.term:
            raise Violation(f"{self._name} sends {kind.name} in term {message.term} before the sync")
        if message.term != node.term:
            return  # The entries in memory may have been replaced since.
        if kind is MessageType.APPEND_RESPONSE and not message.reject and not self._has(message.index):
            raise Violation(f"{self._name} acknowledges entry {message.index} before the sync")
        own = node.core.tracker.progress.get(node.id)
        if node.leader == node.id and own is not None and not self._has(own.match):
            raise Violation(f"{self._name} counts its own copy of entry {own.match} before the sync")

    def _has(self, index: int) -> bool:
        """Return whether the entry that Raft has at `index` is synced."""
        log = self._node.core.log
        return index <= self._last_index and (index < log.first_index() or self._terms.get(index) == log.term(index))
