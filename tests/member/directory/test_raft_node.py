"""The limits with which a member runs the Raft core."""

from pathlib import Path

import pytest
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.member.directory.raft_node import APPEND_BYTES, APPEND_WINDOW_BYTES
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.peer.transport import PEER_UNSENT_BYTES
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.harness import QUICK_DISK, RecordingPeers, running_member

LEARNER_ID = 77


@pytest.mark.slow
async def test_a_backlog_is_sent_in_windows_that_a_peer_stream_can_hold(tmp_path: Path) -> None:
    """A learner lacks three windows of entries. Each acknowledgement releases one window, until it has them all."""
    peers = RecordingPeers()
    async with running_member(tmp_path, environment=QUICK_DISK, peers=peers) as member:
        replica, added = member.replica, AwaitableReply()
        replica.pending.propose_change(
            add_change(1, Member(LEARNER_ID, ("http://127.0.0.1:1",), is_learner=True)), added
        )
        await added.result()
        acknowledged = replica.node.committed
        put = pb.PutRequest(key=b"a", value=bytes(APPEND_BYTES // 2))
        for _ in range(3 * APPEND_WINDOW_BYTES // len(put.value)):
            reply = AwaitableReply()
            replica.pending.propose(put.SerializeToString(), put, reply)
            await reply.result()
        while acknowledged < replica.node.committed:
            peers.sent.clear()
            replica.peer_messages.receive(
                Message(MessageType.APPEND_RESPONSE, sender=LEARNER_ID, term=replica.node.term, index=acknowledged)
            )
            await trio.testing.wait_all_tasks_blocked()
            entries = [entry for message in peers.sent for entry in message.entries]
            assert entries[0].index == acknowledged + 1
            assert sum(len(entry.data) for entry in entries) < PEER_UNSENT_BYTES
            acknowledged = entries[-1].index
