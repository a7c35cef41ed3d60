"""The incoming and outgoing messages of one node: limits, reports and rejections."""

from collections.abc import Sequence
from typing import Any, cast

import pytest

from dualmode.errors import OtherHistoryError
from dualmode.member.directory import term_starts
from dualmode.member.replica.peer_messages import UNAPPLIED_ENTRIES, PeerMessages
from dualmode.member.replica.peers import NoPeers
from dualmode.peer.data_dir_identity import REPLACE
from dualmode.raft import BrokenInvariant, Entry, Message, MessageType, PeerNotFound, ProposalDropped, RawNode

#: These tests pass a fake Raft node, which compiled code rejects.
pytestmark = pytest.mark.plain


class FakeNode:
    """A fake RawNode that records its input."""

    def __init__(self) -> None:
        self.received: list[object] = []
        self.id = 1
        self.leader = 1
        self.last_index = self.committed = self.applied = 0
        self.takes_proposals = True

    def step(self, message: Message) -> None:
        if message.type is MessageType.PROPOSAL and not self.takes_proposals:
            raise ProposalDropped
        if message.sender == 9:
            raise PeerNotFound
        if message.sender == 8:
            raise BrokenInvariant("out of range")
        self.received.append(message)

    def report_unreachable(self, member_id: int) -> None:
        self.received.append(("unreachable", member_id))

    def report_down(self, member_id: int) -> None:
        self.received.append(("down", member_id))

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        self.received.append(("snapshot", member_id, ok))


class FakeTransport:
    def __init__(self) -> None:
        self.sent: list[list[Message]] = []

    def send(self, messages: Sequence[Message]) -> None:
        self.sent.append(list(messages))

    def runs_dualmode(self, member_id: int) -> bool:
        return member_id == 2


class FakeSnapshots:
    def __init__(self) -> None:
        self.wanted: list[Message] = []
        self.reported: list[tuple[int, bool]] = []

    def want(self, message: Message) -> None:
        self.wanted.append(message)

    def end(self, member_id: int, ok: bool) -> None:
        self.reported.append((member_id, ok))


def make_peer_messages(
    transport: Any = None, snapshots: Any = None, **options: Any
) -> tuple[PeerMessages, FakeNode, list[None]]:
    node, woken = FakeNode(), list[None]()
    transport, snapshots = transport or FakeTransport(), snapshots or FakeSnapshots()
    options = {
        "take_back": lambda term, entries: None,
        "is_backlog_full": lambda: False,
        "is_store_behind": lambda: False,
        "can_apply": lambda: True,
        "must_wait": lambda member_id: False,
    } | options
    return PeerMessages(cast(RawNode, node), lambda: woken.append(None), transport, snapshots, **options), node, woken


def message(kind: MessageType = MessageType.HEARTBEAT, sender: int = 2, to: int = 1) -> Message:
    return Message(kind, sender=sender, to=to)


def test_incoming_messages_and_reports_reach_raft_only_when_take_in_is_called() -> None:
    peers, node, woken = make_peer_messages()
    assert not peers.has_arrived
    first, second = message(), message(sender=3)
    peers.receive(first)
    peers.report_unreachable(3)
    peers.report_snapshot(2, True)
    peers.receive(second)
    assert node.received == []
    assert len(woken) == 4
    assert peers.has_arrived
    peers.take_in()
    assert node.received == [first, second, ("unreachable", 3), ("snapshot", 2, True)]
    assert not peers.has_arrived


def test_raft_is_notified_that_a_peer_is_down_only_if_it_runs_dualmode() -> None:
    """Member 2 runs dualmode and 3 etcd. An etcd leader may still be renewing leases, so it is not replaced early."""
    peers, node, _ = make_peer_messages()
    peers.report_down(2)
    peers.report_down(3)
    peers.take_in()
    assert node.received == [("down", 2)]


def test_a_message_from_an_unknown_peer_does_not_block_later_messages() -> None:
    """The fake Raft node raises PeerNotFound for sender 9. `take_in` passes the queued messages to it."""
    peers, node, _ = make_peer_messages()
    peers.receive(message(sender=9))
    peers.receive(message())
    peers.take_in()
    assert node.received == [message()]


@pytest.mark.parametrize(("leader", "remedy"), [(8, REPLACE), (1, "start 8 once with --force-new-cluster")])
def test_the_data_loss_error_depends_on_which_member_leads(leader: int, remedy: str) -> None:
    """The fake node's log contradicts member 8. If this node (1) leads, member 8 may have the only copy of the data."""
    peers, node, _ = make_peer_messages()
    node.leader = leader
    peers.receive(message(sender=8))
    with pytest.raises(OtherHistoryError) as caught:
        peers.take_in()
    assert remedy in str(caught.value)
    assert ("Do not delete any data directory" in str(caught.value)) is (leader == 1)


def test_messages_are_dropped_when_the_queue_is_full() -> None:
    peers, node, _ = make_peer_messages(max_arrived=2)
    for _ in range(5):
        peers.receive(message())
    assert peers.dropped == 3
    peers.take_in()
    assert len(node.received) == 2


def proposal(data: bytes, sender: int = 3) -> Message:
    return Message(MessageType.PROPOSAL, sender=sender, to=1, entries=[Entry(data=data)])


def test_a_proposal_of_another_member_waits_until_there_is_a_leader() -> None:
    peers, node, _ = make_peer_messages()
    node.leader, node.takes_proposals = 0, False
    peers.receive(proposal(b"a"))
    peers.receive(proposal(b"b"))
    peers.take_in()
    peers.return_proposal(proposal(b"c", sender=1))
    peers.tick()
    assert not peers.has_arrived
    node.leader = 2  # the leader is transferring leadership, so the node refuses again
    assert peers.has_arrived
    peers.take_in()
    assert (node.received, peers.has_arrived) == ([], False)
    node.takes_proposals = True
    peers.tick()
    assert peers.has_arrived
    peers.take_in()
    assert node.received == [proposal(data, sender=1) for data in (b"a", b"b", b"c")]
    assert not peers.has_arrived


def test_undelivered_proposals_are_returned_if_local_and_retried_if_from_another_member() -> None:
    """This node is member 1. The transport calls `return_proposal` for a proposal that it could not deliver."""
    returned: list[tuple[int, Sequence[Entry]]] = []
    peers, node, _ = make_peer_messages(take_back=lambda term, entries: returned.append((term, entries)))
    own, foreign = Entry(data=b"ours"), Entry(data=b"theirs")
    peers.return_proposal(Message(MessageType.PROPOSAL, sender=1, to=2, term=4, entries=[own]))
    peers.return_proposal(Message(MessageType.PROPOSAL, sender=3, to=2, entries=[foreign]))
    peers.tick()
    peers.take_in()
    assert returned == [(4, [own])]
    assert [message.entries for message in node.received] == [[foreign]]


def test_a_proposal_that_waited_too_long_for_a_leader_is_dropped() -> None:
    peers, node, _ = make_peer_messages(proposal_ticks=3)
    node.takes_proposals = False
    peers.receive(proposal(b"a"))
    peers.take_in()
    for _ in range(3):
        assert not node.received
        peers.tick()
    node.takes_proposals = True
    assert not peers.has_arrived


def test_repeated_unreachable_reports_reach_raft_once_per_iteration() -> None:
    snapshots = FakeSnapshots()
    peers, node, _ = make_peer_messages(snapshots=snapshots)
    for _ in range(1000):
        peers.report_unreachable(2)
    peers.report_snapshot(2, False)
    peers.take_in()
    assert node.received == [("unreachable", 2), ("snapshot", 2, False)]
    assert snapshots.reported == [(2, False)]
    peers.report_unreachable(2)
    peers.take_in()
    assert len(node.received) == 3


def test_snapshots_bypass_the_message_transport() -> None:
    """Snapshot messages go to the snapshot sender, which records them in `wanted`."""
    transport, snapshots = FakeTransport(), FakeSnapshots()
    peers, _, _ = make_peer_messages(transport, snapshots)
    one, snapshot, two = message(to=2), message(MessageType.SNAPSHOT, to=3), message(to=3)
    peers.send([one, two])
    peers.send([one, snapshot, two])
    assert transport.sent == [[one, two], [one, two]]
    assert snapshots.wanted == [snapshot]


def test_a_single_member_sends_no_messages() -> None:
    """With no peers, outgoing messages are discarded, and Raft gets no failure report."""
    peers, node, _ = make_peer_messages(NoPeers())
    peers.send([message(), message(MessageType.SNAPSHOT)])
    assert node.received == []


def acknowledgement(index: int, *, reject: bool = False) -> Message:
    return Message(MessageType.APPEND_RESPONSE, sender=1, to=2, term=3, index=index, reject=reject)


def test_an_append_that_only_advances_the_commit_index_is_not_acknowledged_again() -> None:
    """With `commit_moved`, an acknowledgement of the same index as the previous one is dropped as redundant."""
    transport = FakeTransport()
    peers, _, _ = make_peer_messages(transport)
    peers.send([acknowledgement(5)])
    peers.send([acknowledgement(5)], commit_moved=True)
    assert transport.sent == [[acknowledgement(5)]]
    peers.send([acknowledgement(6)], commit_moved=True)
    peers.send([acknowledgement(6, reject=True)], commit_moved=True)
    assert transport.sent[1:] == [[acknowledgement(6)], [acknowledgement(6, reject=True)]]


def test_a_repeated_append_is_acknowledged_again() -> None:
    """An unchanged commit index means that the leader missed the response. After a tick, one is always sent."""
    transport = FakeTransport()
    peers, _, _ = make_peer_messages(transport)
    peers.send([acknowledgement(5)])
    peers.send([acknowledgement(5)])
    peers.tick()
    peers.send([acknowledgement(5)], commit_moved=True)
    assert transport.sent == [[acknowledgement(5)]] * 3


def test_a_follower_that_is_far_behind_in_applying_takes_heartbeats_but_no_appends() -> None:
    messages, node, _ = make_peer_messages()
    append, heartbeat = (Message(kind, to=1, sender=2, term=1) for kind in (MessageType.APPEND, MessageType.HEARTBEAT))
    node.committed = append.index = UNAPPLIED_ENTRIES + 1
    for applied in (0, 1):
        node.applied = applied
        messages.receive(append)
        messages.receive(heartbeat)
        messages.take_in()
    assert node.received == [heartbeat, append, heartbeat]


def test_proposals_wait_until_the_release_of_their_sender_is_recorded() -> None:
    unrecorded = {3}
    peers, node, _ = make_peer_messages(must_wait=unrecorded.__contains__)
    held, other = (Message(MessageType.PROPOSAL, sender=sender, to=1, entries=[Entry()]) for sender in (3, 2))
    peers.receive(held)
    peers.receive(other)
    for _ in range(2):
        peers.take_in()
        peers.tick()
    assert node.received == [other]
    unrecorded.clear()
    peers.take_in()
    assert node.received == [other, held]


def test_a_snapshot_counts_as_unseen_from_its_arrival_until_raft_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its store must not be deleted meanwhile."""
    monkeypatch.setattr(term_starts, "lacks_committed_entry", lambda message, node: False)
    messages, _, _ = make_peer_messages()
    messages.receive(message())
    assert not messages.has_snapshot
    messages.receive(message(MessageType.SNAPSHOT))
    assert messages.has_snapshot
    messages.take_in()
    assert not messages.has_snapshot
