"""The append stream's codec, with the data split at every position."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.errors import PeerError
from dualmode.peer.append_stream import PEER_APPEND_ENTRIES, AppendDecoder, AppendEncoder, EntryBlocks
from dualmode.peer.codec import PEER_MESSAGE_BYTES, decode_entry, encode_message
from dualmode.peer.message_stream import HEARTBEAT
from dualmode.raft import Entry, EntryType, Message, MessageType
from dualmode.runtime.varints import varint
from dualmode.storage.raft_entries import encode_entries, encode_entry
from tests.peer import captures
from tests.peer.chunking import feed_in_chunks

RECEIVER, SENDER = 7, 8


def append(term: int, log_term: int, index: int, sizes: list[int], commit: int) -> Message:
    entries = [Entry(EntryType.NORMAL, term, number, bytes(size)) for number, size in enumerate(sizes, index + 1)]
    return Message(
        MessageType.APPEND,
        to=RECEIVER,
        sender=SENDER,
        term=term,
        log_term=log_term,
        index=index,
        entries=entries,
        commit=commit,
    )


@st.composite
def leader_appends(draw: st.DrawFn) -> list[Message]:
    """Generate appends that are mostly consecutive, with an occasional rewind or new term."""
    found, term, index, log_term = [], 1, 0, 0
    for _ in range(draw(st.integers(1, 8))):
        kind = draw(st.sampled_from(["on", "on", "on", "back", "term"]))
        if kind == "back":
            index = draw(st.integers(0, index))
        elif kind == "term":
            log_term, term = term, term + 1
        sizes = draw(st.lists(st.integers(0, 20), max_size=4))
        found.append(append(term, log_term, index, sizes, draw(st.integers(0, index + len(sizes)))))
        if sizes:
            index, log_term = index + len(sizes), term
    return found


@pytest.mark.slow
@given(leader_appends(), st.lists(st.integers(1, 40), min_size=1, max_size=20))
def test_messages_round_trip_however_the_stream_is_split(messages: list[Message], sizes: list[int]) -> None:
    encoder, decoder = AppendEncoder(), AppendDecoder(RECEIVER, SENDER)
    data = b"".join(encoder.encode(message) + encoder.heartbeat for message in messages)
    assert feed_in_chunks(decoder, data, sizes) == messages


def test_a_consecutive_append_uses_the_short_form() -> None:
    """An append that continues the previous one is sent as entries only (first byte 1), any other in full (2).

    The helper's arguments are `append(term, log_term, index, entry sizes, commit)`.
    """
    encoder = AppendEncoder()
    first = append(2, 1, 4, [3], 4)
    assert encoder.encode(first) == b"\x02" + len(encode_message(first)).to_bytes(8, "big") + encode_message(first)
    assert encoder.encode(append(2, 2, 5, [], 5)) == b"\x01" + bytes(8) + (5).to_bytes(8, "big")
    entries = [Entry(EntryType.NORMAL, 2, 6, captures.PUT), Entry(EntryType.NORMAL, 2, 7, captures.PUT)]
    second = append(2, 2, 5, [], 6)
    second.entries = entries[:1]
    encoder.encode(second)
    third = append(2, 2, 6, [], 7)
    third.entries = entries[1:]
    assert encoder.encode(third) == captures.APPENDED
    assert encoder.encode(append(2, 2, 6, [], 7))[0] == 2  # the leader rewinds
    assert encoder.encode(append(3, 2, 6, [], 7))[0] == 2  # another leader's term


def mixed_appends() -> list[Message]:
    """Return a mix of consecutive and non-consecutive appends."""
    return [
        append(3, 3, 10, [1], 0),
        append(3, 3, 11, [6, 6, 6], 11),
        append(3, 3, 14, [], 14),
        append(3, 3, 14, [6, 7], 14),
        append(4, 4, 16, [7], 16),
        append(4, 4, 17, [7], 17),
        append(4, 4, 12, [7], 17),
        append(4, 4, 13, [7], 17),
    ]


def test_only_the_most_recently_sent_entries_retain_their_encoded_bytes() -> None:
    """`block` encodes entries for sending and caches the bytes on each entry, until the next block is encoded.

    Otherwise a log of thousands of entries would be held in memory twice.
    """
    blocks = EntryBlocks()
    old, new = append(2, 2, 5, [9, 9], 5).entries, append(2, 2, 7, [9], 5).entries
    blocks.block(old)
    blocks.block(new)
    assert [entry.encoded for entry in old] == [b"", b""]
    assert new[0].encoded == encode_entry(new[0])


def test_the_short_form_is_used_whenever_possible() -> None:
    """The first byte is 1 for the short form (entries only) and 2 for the full message.

    Only the first append, the fifth (a new term) and the seventh (a rewind) do not continue their predecessor.
    """
    encoder = AppendEncoder()
    assert [encoder.encode(message)[0] for message in mixed_appends()] == [2, 1, 1, 1, 2, 1, 2, 1]


def test_leader_appends_decode_at_every_split_point() -> None:
    encoder = AppendEncoder()
    data = encoder.heartbeat.join([b"", *(encoder.encode(message) for message in mixed_appends()), b""])
    for split in range(len(data) + 1):
        decoder = AppendDecoder(RECEIVER, SENDER)
        assert decoder.feed(data[:split]) + decoder.feed(data[split:]) == mixed_appends()
    assert feed_in_chunks(AppendDecoder(RECEIVER, SENDER), data, [1]) == mixed_appends()


def test_the_long_form_is_used_if_term_and_log_term_differ() -> None:
    """The short form (entries only) implies that the previous entry has the sender's term.

    The helper's arguments are `append(term, log_term, index, entry sizes, commit)`.
    """
    encoder = AppendEncoder()
    encoder.encode(append(3, 3, 10, [6], 0))
    # A first byte of 2 marks the long form, which is the full message.
    assert encoder.encode(append(3, 2, 11, [6], 0))[0] == 2


def test_an_empty_append_carries_the_commit_index() -> None:
    """The helper's arguments are `append(term, log_term, index, entry sizes, commit)`."""
    encoder, decoder = AppendEncoder(), AppendDecoder(RECEIVER, SENDER)
    [first] = decoder.feed(encoder.encode(append(3, 3, 5, [6], 0)))
    [second] = decoder.feed(encoder.encode(append(3, 3, 6, [], 6)))
    assert (second.index, second.commit, list(second.entries)) == (6, 6, [])
    assert first.entries[0].type is EntryType.NORMAL


def test_an_etcd_capture_decodes_at_every_split_point() -> None:
    """The captured append omits its term and index, so a full message (0x02) precedes it. 0x00 is a heartbeat."""
    begin = encode_message(append(2, 2, 5, [1], 6))
    data = b"\x00\x02" + len(begin).to_bytes(8, "big") + begin + b"\x00" + captures.APPENDED
    for first in range(len(data) + 1):
        decoder = AppendDecoder(RECEIVER, SENDER)
        _, found = decoder.feed(data[:first]) + decoder.feed(data[first:])
        assert found == Message(
            MessageType.APPEND,
            to=RECEIVER,
            sender=SENDER,
            term=2,
            log_term=2,
            index=6,
            entries=[Entry(EntryType.NORMAL, 2, 7, captures.PUT)],
            commit=7,
        )


@pytest.mark.slow
@given(
    st.sampled_from([0, 1, 200, 0x3FFE, 0x4000, 0x7FFE, 0x1F_FFFE, 2**40]),
    st.sampled_from([1, 127, 128, 2**35]),
    st.lists(st.sampled_from([0, 1, 126, 127, 128, 129, 0x3FFF, 0x4000]), min_size=1, max_size=5),
    st.sampled_from(EntryType),
)
def test_the_fast_path_decodes_entries_as_protobuf_does(
    index: int, term: int, sizes: list[int], kind: EntryType
) -> None:
    """The fast path is a handwritten parser that keeps an entry's wire bytes in `encoded`, for reuse.

    Those bytes must be exactly what the encoder would write. `decoder_at` returns a decoder at that log position.
    """
    entries = [Entry(kind, term, number, b"d" * size) for number, size in enumerate(sizes, index + 1)]
    decoder = decoder_at(term, index)
    [message] = decoder.feed(stream_unit(encode_entries(entries)))
    assert list(message.entries) == entries
    for entry in message.entries:
        assert type(entry.data) is bytes
        assert entry.encoded in (b"", encode_entry(entry))
    # The fast path handles only normal entries whose data length fits a two-byte varint (below 0x4000).
    retains_bytes = [entry.encoded != b"" for entry in message.entries]
    assert retains_bytes == [kind is EntryType.NORMAL and 0 < len(entry.data) < 0x4000 for entry in entries]


def test_entries_without_a_type_field_take_the_fast_decoding_path() -> None:
    """The newest etcd omits zero fields, which includes the type of most entries.

    The fast path is a handwritten parser for normal entries. Only it fills `encoded` with the entry's bytes.
    """
    entries = [Entry(EntryType.NORMAL, 3, index, b"d" * index) for index in (7, 8, 9)]
    conf_change = Entry(EntryType.CONF_CHANGE, 3, 10, b"c")
    encoded = [*(encode_entry(one).removeprefix(b"\x08\x00") for one in entries), encode_entry(conf_change)]
    [message] = decoder_at(3, 6).feed(stream_unit(encoded))
    assert list(message.entries) == [*entries, conf_change]
    assert [one.encoded for one in message.entries] == [*map(encode_entry, entries), b""]


@pytest.mark.slow
@given(st.integers(0, 30), st.integers(0, 255), st.integers(-2, 3))
def test_a_corrupted_entry_is_decoded_as_by_protobuf(position: int, byte: int, more: int) -> None:
    """The stream's handwritten entry parser gives the same entry or error as `decode_entry`, which uses protobuf.

    One byte is overwritten, and `more` bytes are appended (or removed, if negative).
    """
    good = encode_entry(Entry(EntryType.NORMAL, 3, 0x4321, b"some data to be read"))
    bad = bytearray(good)
    bad[position % len(bad)] = byte
    data = bytes(bad) + bytes(more) if more >= 0 else bytes(bad[:more])
    try:
        expected: Entry | None = decode_entry(data)
    except PeerError:
        expected = None
    try:
        [message] = decoder_at(3, 0x4320).feed(stream_unit([data]))
    except PeerError:
        assert expected is None
    else:
        [entry] = message.entries
        assert entry == expected
        assert entry.encoded in (b"", encode_entry(entry))


@pytest.mark.parametrize(
    "rest",
    [
        b'"' + varint(0),
        b'"\x81\x00' + b"d",
        b'"\x05' + b"d" * 4,
        b'"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01',
        b'"',
        b"",
    ],
)
def test_unusual_data_lengths_are_handled_as_by_protobuf(rest: bytes) -> None:
    """`rest` is the entry's data field (tag 0x22): empty, with an overlong or excessive length, truncated or absent."""
    data = b"\x08\x00\x10\x03\x18" + varint(0x4321) + rest
    try:
        expected: Entry | None = decode_entry(data)
    except PeerError:
        expected = None
    if expected is None:
        with pytest.raises(PeerError):
            decoder_at(3, 0x4320).feed(stream_unit([data]))
    else:
        [message] = decoder_at(3, 0x4320).feed(stream_unit([data]))
        assert list(message.entries) == [expected]
        assert message.entries[0].encoded == b""


def decoder_at(term: int, index: int) -> AppendDecoder:
    """Return a decoder that has read up to this term and index."""
    decoder = AppendDecoder(RECEIVER, SENDER)
    decoder.feed(AppendEncoder().encode(append(term, term, index, [], 0)))
    return decoder


def stream_unit(entries: list[bytes]) -> bytes:
    """Return the stream unit that contains these entries."""
    parts = [b"".join((len(entry).to_bytes(8, "big"), entry)) for entry in entries]
    return b"".join((b"\x01", len(entries).to_bytes(8, "big"), *parts, bytes(8)))


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"\x03", "unknown unit type 3"),
        (b"\x07", "unknown unit type 7"),
        (b"\x02" + (1 << 40).to_bytes(8, "big"), "exceeds the limit"),
        (b"\x01" + (1).to_bytes(8, "big") + (1 << 40).to_bytes(8, "big"), "exceeds the limit"),
        (b"\x02" + (1).to_bytes(8, "big") + b"\xff", "not a Raft message"),
        (b"\x02" + HEARTBEAT, "unexpected MsgHeartbeat on the append stream"),
        (b"\x02" + (PEER_MESSAGE_BYTES + 1).to_bytes(8, "big"), "exceeds the limit"),
        (b"\x01" + (1).to_bytes(8, "big") + (PEER_MESSAGE_BYTES + 1).to_bytes(8, "big"), "exceeds the limit"),
        (b"\x02" + (2).to_bytes(8, "big") + b"\xff\xff", "not a Raft message"),
        (b"\x01" + (1).to_bytes(8, "big") + (2).to_bytes(8, "big") + b"\xff\xff" + bytes(8), "not a Raft entry"),
        (
            b"\x02" + len(captures.HEARTBEAT).to_bytes(8, "big") + captures.HEARTBEAT,
            "MsgHeartbeat on the append stream",
        ),
    ],
)
def test_invalid_input_is_rejected(data: bytes, error: str) -> None:
    """The first byte is the unit type: 1 precedes an entry count and entries, 2 a full message. Sizes have 8 bytes."""
    with pytest.raises(PeerError, match=error):
        AppendDecoder(RECEIVER, SENDER).feed(data)


def test_an_excessive_entry_count_is_rejected_before_the_entries_arrive() -> None:
    """The byte 0x01 starts a list of entries, and the next 8 bytes are their count."""
    with pytest.raises(PeerError, match="entries"):
        AppendDecoder(RECEIVER, SENDER).feed(b"\x01" + (PEER_MESSAGE_BYTES // 8 + 1).to_bytes(8, "big"))
    with pytest.raises(PeerError, match="entries"):
        AppendDecoder(RECEIVER, SENDER).feed(b"\x01" + b"\xff" * 8)
    # With the maximum count, the decoder waits for the entries without allocating memory for them.
    assert AppendDecoder(RECEIVER, SENDER).feed(b"\x01" + PEER_APPEND_ENTRIES.to_bytes(8, "big")) == []


@given(st.binary(max_size=100))
def test_arbitrary_bytes_raise_only_peer_errors(data: bytes) -> None:
    with contextlib.suppress(PeerError):
        AppendDecoder(RECEIVER, SENDER).feed(data)
