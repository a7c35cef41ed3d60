"""Does: what Raft and its peers say to each other, between the replica's turns and the transport.

What arrives is only kept here until the replica's next turn: reading a connection never runs consensus. What Raft sends
leaves at once, without waiting for anybody; a snapshot is made on the side by whoever sends snapshots.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from dualmode import limits
from dualmode.errors import OtherHistoryError
from dualmode.member.replica.peers import Peers
from dualmode.member.replica.wanted_snapshots import WantedSnapshots
from dualmode.peer.data_dir_identity import REPLACE
from dualmode.raft import BrokenInvariant, Entry, Message, MessageType, ProposalDropped, RaftError, RawNode
from dualmode.runtime import log

_APPEND: Final = MessageType.APPEND
_ACKNOWLEDGEMENT: Final = MessageType.APPEND_RESPONSE


#: Proposals of other members that are kept while there is no leader to take them (etcd's buffer for them).
HELD_PROPOSALS: Final = 4096


#: etcd's receive buffer: messages of peers that wait for the replica's next turn.
ARRIVED_MESSAGES: Final = 4096
#: How long they are kept where nobody says otherwise: etcd's request timeout, 7 s, in ticks.
HELD_PROPOSAL_TICKS: Final = 70

_log = log.get("raft")


class HeldProposals:
    """Tried again once a tick. `ticks` is how long one is kept."""

    def __init__(self, ticks: int, most: int = HELD_PROPOSALS) -> None:
        self._ticks = ticks
        self._most = most
        #: (the tick at which it is given up, the message), the oldest first.
        self._held: list[tuple[int, Message]] = []
        self._now = 0
        self._was_tried = False

    def __len__(self) -> int:
        return len(self._held)

    @property
    def may_be_tried(self) -> bool:
        """Whether there are any, and time has passed since the last try."""
        return bool(self._held) and not self._was_tried

    def hold(self, message: Message) -> bool:
        """Keeps one; False when there is no room for it."""
        self._was_tried = True
        if len(self._held) >= self._most:
            return False
        self._held.append((self._now + self._ticks, message))
        return True

    def tick(self) -> None:
        """Time has passed."""
        if self._held:
            self._now += 1
            self._was_tried = False
            self._held = [one for one in self._held if one[0] > self._now]

    def take_all(self) -> list[Message]:
        """All of them, in the order in which they came; what is refused again comes back by `hold`."""
        held, self._held = self._held, []
        return [message for _, message in held]


class PeerMessages:
    """Messages of one member's Raft node, in and out."""

    def __init__(
        self,
        node: RawNode,
        wake: Callable[[], None],
        peers: Peers,
        snapshots: WantedSnapshots,
        most_arrived: int = ARRIVED_MESSAGES,
        proposal_ticks: int = HELD_PROPOSAL_TICKS,
    ) -> None:
        """Other members' proposals are kept for `proposal_ticks` while nobody can take them."""
        self._node = node
        self._wake = wake
        self._most_arrived = most_arrived
        self._held = HeldProposals(proposal_ticks)
        self._arrived: list[Message] = []
        self._reports: list[tuple[int, bool | None]] = []
        self._down: list[int] = []
        self._peers = peers
        self._snapshots = snapshots
        #: Takes the entries of a proposal that did not reach the leader, and gives those that others have proposed.
        self.take_back: Callable[[Sequence[Entry]], Sequence[Entry]] = lambda entries: entries
        self.dropped = 0
        #: (term, index) of the last acknowledgement to each member since the last tick.
        self._acknowledged: dict[int, tuple[int, int]] = {}

    @property
    def has_arrived(self) -> bool:
        """Whether `take_in` has something to do."""
        return bool(self._arrived or self._reports or self._down) or (
            self._held.may_be_tried and self._node.leader != 0
        )

    # --- What the transport calls -------------------------------------------------------------------------------

    def receive(self, message: Message) -> None:
        """A peer says something. What finds no room is lost, as on a network: Raft asks again."""
        if len(self._arrived) >= self._most_arrived:
            self.dropped += 1
            return
        self._arrived.append(message)
        self._wake()

    def return_proposal(self, message: Message) -> None:
        """A proposal that was sent to the leader has surely not arrived there."""
        entries = self.take_back(message.entries)
        if entries and not self._held.hold(replace(message, sender=self._node.id, entries=entries)):
            self.dropped += 1

    def report_unreachable(self, member_id: int) -> None:
        """Something for this peer could not be sent."""
        self._report(member_id, None)

    def report_down(self, member_id: int) -> None:
        """Report that a peer has closed its streams and refuses new connections."""
        if member_id not in self._down:
            self._down.append(member_id)
        self._wake()

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        """A snapshot was taken by this peer, or was not. Every one that Raft wanted sent ends with such a report."""
        self._snapshots.end(member_id, ok)
        self._report(member_id, ok)

    def _report(self, member_id: int, ok: bool | None) -> None:
        if (member_id, ok) not in self._reports:
            self._reports.append((member_id, ok))
        self._wake()

    # --- What the replica calls ---------------------------------------------------------------------------------

    def take_in(self) -> None:
        """Tells the node everything that has arrived since the last time."""
        arrived, self._arrived = self._arrived, []
        reports, self._reports = self._reports, []
        node = self._node
        if self._held.may_be_tried and node.leader != 0:
            arrived = self._held.take_all() + arrived
        for message in arrived:
            try:
                node.step(message)
            except ProposalDropped:
                self.return_proposal(message)
            except RaftError as error:
                _log.debug("a message from a peer was refused", error=str(error), sender=f"{message.sender:x}")
            except BrokenInvariant as error:
                raise OtherHistoryError(f"{_what_is_lost(node, message.sender)} ({error})") from error
        for member_id, ok in reports:
            if ok is None:
                node.report_unreachable(member_id)
            else:
                node.report_snapshot(member_id, ok)
        while self._down:  # After the messages, because the leader's last ones would undo the report.
            node.report_down(self._down.pop())

    def tick(self) -> None:
        """Time has passed: an acknowledgement of before may have been lost, so it is given again."""
        self._acknowledged.clear()
        self._held.tick()

    def send(self, messages: Sequence[Message], commit_moved: bool = False) -> None:
        """Sends what a Ready says must be sent, with no more messages than it takes.

        `commit_moved`: the same Ready brings a new commit index.
        """
        to_peers: list[Message] = []
        for message in merged(messages):
            if message.type is MessageType.SNAPSHOT:
                self._snapshots.want(message)
            elif message.type is not MessageType.APPEND_RESPONSE or not self._says_nothing(message, commit_moved):
                to_peers.append(message)
        if to_peers:
            self._peers.send(to_peers)

    def _says_nothing(self, message: Message, commit_moved: bool) -> bool:
        """Whether the leader has this acknowledgement already: where an append brought nothing but a commit index, an
        answer tells it nothing. One that it waits for, because an answer was lost, it gets after the next tick: it
        asks again with its heartbeats."""
        if message.reject:
            return False
        said = message.term, message.index
        known = self._acknowledged.get(message.to)
        self._acknowledged[message.to] = said
        return commit_moved and known == said


def _what_is_lost(node: RawNode, sender: int) -> str:
    """What a message means that contradicts all that was agreed on, and what saves most."""
    if node.leader != node.id:
        return (
            "this member has lost what it had acknowledged: an older copy of its data dir was put in place, or its "
            f"disk did not keep what was written. It may have forgotten a vote, too: {REPLACE}"
        )
    return (
        f"member {sender:x} has what was acknowledged, and this one, which leads, has not: an older copy of somebody's "
        "data dir was put in place, and a majority went on from there. Delete no data dir. Stop all members, start "
        f"{sender:x} once with --force-new-cluster, and replace the others by new ones"
    )


def merged(messages: Sequence[Message]) -> Sequence[Message]:
    """The same said with fewer messages, in the order that each node is to hear them.

    Appends that follow upon each other become one, with the commit index of the last. Of acknowledgements the last one
    is enough: it speaks for all that came before.
    """
    if len(messages) < 2:
        return messages
    found: list[Message] = []
    last: dict[tuple[int, MessageType], int] = {}
    for message in messages:
        kind = message.type
        if kind is _APPEND or kind is _ACKNOWLEDGEMENT:
            key = message.to, kind
            before = last.get(key)
            if before is not None:
                both = _both(found[before], message)
                if both is not None:
                    found[before] = both
                    continue
            last[key] = len(found)
        found.append(message)
    return found


def _both(first: Message, second: Message) -> Message | None:
    """One message in place of two of a kind to one node; None where it must be two."""
    if first.term != second.term:
        return None
    if first.type is _ACKNOWLEDGEMENT:
        return None if first.reject or second.reject or second.index < first.index else second
    entries = first.entries
    if second.index != first.index + len(entries):
        return None
    if second.log_term != (entries[-1].term if entries else first.log_term):
        return None
    if not entries:
        return second if second.commit >= first.commit else None
    if not second.entries:
        return _append(first, entries, second)
    size = sum([len(entry.data) for entry in entries]) + sum([len(entry.data) for entry in second.entries])
    if size > limits.APPEND_BYTES:
        return None
    return _append(first, [*entries, *second.entries], second)


def _append(first: Message, entries: Sequence[Entry], second: Message) -> Message:
    """From where the first begins, with the later commit index."""
    return Message(
        _APPEND,
        to=first.to,
        sender=first.sender,
        term=first.term,
        log_term=first.log_term,
        index=first.index,
        entries=entries,
        commit=max(first.commit, second.commit),
    )
