"""The encoding of Raft messages, compared with protobuf's and with captures from etcd."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import raftpb
from dualmode.errors import PeerError, UnknownMessageError
from dualmode.peer.codec import (
    conf_state_of,
    decode_entry,
    decode_message,
    encode_conf_state,
    encode_message,
    encode_snapshot,
)
from dualmode.raft import LOCAL_MESSAGES, ConfState, Entry, EntryType, Message, MessageType, Snapshot
from dualmode.storage.raft_entries import encode_entry
from tests.peer import captures, strategies

#: A link heartbeat captured from etcd 3.4.23.
LINK_HEARTBEAT = bytes.fromhex("08081000180020002800300040004a0a12080a0228001000180050005800")


def test_zero_fields_are_encoded_as_by_etcd() -> None:
    """Unlike proto3, etcd 3.4 writes fields whose value is zero. `LINK_HEARTBEAT` is an empty heartbeat from it."""
    assert encode_message(Message(MessageType.HEARTBEAT)) == LINK_HEARTBEAT
    assert encode_entry(Entry()) == bytes.fromhex("080010001800")


@pytest.mark.slow
@given(strategies.messages())
def test_messages_round_trip(message: Message) -> None:
    assert decode_message(encode_message(message)) == message


@pytest.mark.slow
@given(strategies.messages())
def test_protobuf_decodes_an_encoded_message_to_the_same_fields(message: Message) -> None:
    decoded = raftpb.Message.FromString(encode_message(message))
    assert (decoded.type, decoded.to, getattr(decoded, "from"), decoded.term) == (
        message.type,
        message.to,
        message.sender,
        message.term,
    )
    assert (decoded.logTerm, decoded.index, decoded.commit) == (message.log_term, message.index, message.commit)
    assert (decoded.reject, decoded.rejectHint, decoded.context) == (
        message.reject,
        message.reject_hint,
        message.context,
    )
    assert [(one.Type, one.Term, one.Index, one.Data) for one in decoded.entries] == [
        (one.type, one.term, one.index, one.data) for one in message.entries
    ]


@pytest.mark.slow
@given(strategies.messages())
def test_messages_encoded_by_protobuf_are_decoded(message: Message) -> None:
    """Later etcd releases omit zero fields."""
    reencoded = raftpb.Message.FromString(encode_message(message)).SerializeToString()
    assert decode_message(reencoded) == message


@pytest.mark.slow
@given(strategies.entries)
def test_entries_round_trip(entry: Entry) -> None:
    assert decode_entry(encode_entry(entry)) == entry
    assert raftpb.Entry.FromString(encode_entry(entry)).Data == entry.data


@pytest.mark.slow
@given(strategies.conf_states)
def test_conf_states_round_trip(state: ConfState) -> None:
    assert conf_state_of(raftpb.ConfState.FromString(encode_conf_state(state))) == state


@pytest.mark.slow
@given(strategies.snapshots)
def test_protobuf_decodes_encoded_snapshots(snapshot: Snapshot) -> None:
    decoded = raftpb.Snapshot.FromString(encode_snapshot(snapshot))
    assert (decoded.data, decoded.metadata.index, decoded.metadata.term) == (
        snapshot.data,
        snapshot.metadata.index,
        snapshot.metadata.term,
    )


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_peer_errors(data: bytes) -> None:
    for decode in (decode_message, decode_entry):
        with contextlib.suppress(PeerError):
            decode(data)


@pytest.mark.parametrize("data", [b"\x08\x08\x3a\x02\x08\x09", b"\x3a\x7f"])
def test_invalid_types_and_truncated_messages_are_rejected(data: bytes) -> None:
    """The first message holds an entry of the unknown type 9. The second ends after a field's length."""
    with pytest.raises(PeerError, match="not a Raft message"):
        decode_message(data)


def test_an_unknown_message_type_raises_a_distinct_error() -> None:
    with pytest.raises(UnknownMessageError, match="type 99"):
        decode_message(b"\x08\x63\x3a\x02\x08\x09")


def test_an_unknown_entry_type_is_rejected() -> None:
    with pytest.raises(PeerError, match="not a Raft entry"):
        decode_entry(b"\x08\x07")
    assert decode_entry(b"") == Entry(EntryType.NORMAL)


@pytest.mark.parametrize("kind", sorted(LOCAL_MESSAGES))
def test_local_message_types_are_rejected_from_peers(kind: MessageType) -> None:
    """Local types, such as MsgHup, come only from Raft's own threads, whose sender IDs any peer could claim."""
    with pytest.raises(UnknownMessageError, match="from another member"):
        decode_message(encode_message(Message(kind, sender=2**64 - 1)))


def test_etcd_captures_round_trip() -> None:
    heartbeat = decode_message(captures.HEARTBEAT)
    assert (heartbeat.to, heartbeat.sender, heartbeat.term) == (captures.LEARNER, captures.LEADER, 2)
    assert encode_message(heartbeat) == captures.HEARTBEAT
    entry = decode_entry(captures.ENTRY)
    assert entry == Entry(EntryType.NORMAL, 2, 7, captures.PUT)
    assert encode_entry(entry) == captures.ENTRY
