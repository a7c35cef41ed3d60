"""The message stream's codec, with the data split at every position."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.errors import PeerError
from dualmode.peer.codec import PEER_MESSAGE_BYTES
from dualmode.peer.message_stream import HEARTBEAT, MessageDecoder, MessageEncoder
from dualmode.raft import Message, MessageType, Snapshot
from tests.peer import captures, strategies
from tests.peer.chunking import feed_in_chunks


def test_the_keep_alive_frame_of_a_stream_matches_the_link_heartbeat_of_etcd() -> None:
    assert len(captures.LINK_HEARTBEAT).to_bytes(8, "big") + captures.LINK_HEARTBEAT == HEARTBEAT


def test_an_etcd_capture_decodes_at_every_split_point() -> None:
    framed = len(captures.HEARTBEAT).to_bytes(8, "big") + captures.HEARTBEAT
    data = HEARTBEAT + framed + HEARTBEAT + framed
    for first in range(len(data) + 1):
        decoder = MessageDecoder()
        found = decoder.feed(data[:first]) + decoder.feed(data[first:])
        assert [(one.type, one.sender, one.commit) for one in found] == [
            (MessageType.HEARTBEAT, captures.LEADER, 4)
        ] * 2


stream_messages = strategies.messages().filter(lambda message: message.type is not MessageType.SNAPSHOT)


@pytest.mark.slow
@given(st.lists(stream_messages, max_size=5), st.lists(st.integers(1, 30), min_size=1, max_size=20))
def test_messages_round_trip_however_the_stream_is_split(messages: list[Message], sizes: list[int]) -> None:
    """A heartbeat without a sender and a recipient only keeps the stream alive, so the decoder drops it."""
    encoder, decoder = MessageEncoder(), MessageDecoder()
    data = b"".join(encoder.encode(message) + encoder.heartbeat for message in messages)
    expected = [one for one in messages if one.type is not MessageType.HEARTBEAT or one.to or one.sender]
    assert feed_in_chunks(decoder, data, sizes) == expected


def test_an_oversized_message_is_rejected_before_its_body_arrives() -> None:
    with pytest.raises(PeerError, match="exceeds the limit"):
        MessageDecoder().feed((PEER_MESSAGE_BYTES + 1).to_bytes(8, "big"))
    assert MessageDecoder().feed(PEER_MESSAGE_BYTES.to_bytes(8, "big")) == []


def test_a_snapshot_without_its_database_is_refused() -> None:
    """Raft would accept it, but there would be no database to replace the store with."""
    with pytest.raises(PeerError, match="MsgSnap on a stream"):
        MessageDecoder().feed(MessageEncoder().encode(Message(MessageType.SNAPSHOT, snapshot=Snapshot())))


def test_unknown_message_types_are_skipped() -> None:
    heartbeat = Message(MessageType.HEARTBEAT, to=1, sender=2, term=3, entries=[])
    encode = MessageEncoder().encode
    unknown_type = encode(heartbeat).replace(b"\x08\x08", b"\x08\x18", 1)  # type 24
    local = encode(Message(MessageType.HUP, to=1, sender=2, term=3))
    assert (
        MessageDecoder().feed(encode(heartbeat) + unknown_type + encode(heartbeat) + local + encode(heartbeat))
        == [heartbeat] * 3
    )


def test_invalid_input_is_rejected() -> None:
    with pytest.raises(PeerError, match="not a Raft message"):
        MessageDecoder().feed((3).to_bytes(8, "big") + b"\xff\xff\xff")


def test_a_raft_heartbeat_is_not_mistaken_for_a_link_heartbeat() -> None:
    """A link heartbeat (`HEARTBEAT`) has no sender or recipient and only keeps the stream alive, so it is dropped."""
    heartbeat = Message(MessageType.HEARTBEAT, to=1, sender=2, term=3, entries=[])
    assert MessageDecoder().feed(HEARTBEAT + MessageEncoder().encode(heartbeat)) == [heartbeat]
