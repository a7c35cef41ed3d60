"""gRPC message framing with arbitrary chunking, and early rejection of oversized messages."""

import gzip
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.errors import Code, RpcError
from dualmode.rpc.grpc import framing
from dualmode.rpc.grpc.framing import Unframer, check_encoding, frame, only_message, refusal_of_size

LIMIT = 100


def compressed(data: bytes) -> bytes:
    packed = gzip.compress(data, mtime=0)
    return struct.pack(">BI", 1, len(packed)) + packed


def test_a_frame_consists_of_the_flag_the_length_and_the_message() -> None:
    assert frame(b"abc") == b"\0\0\0\0\3abc"


@pytest.mark.parametrize(
    ("body", "encoding", "message"),
    [
        (frame(b""), None, b""),
        (frame(b"x" * LIMIT), None, b"x" * LIMIT),
        (frame(b"plain"), b"gzip", b"plain"),
        (frame(b"plain"), b"identity", b"plain"),
        (compressed(b"y" * LIMIT), b"gzip", b"y" * LIMIT),
        (compressed(b""), b"gzip", b""),
    ],
)
def test_a_single_message_body_is_unframed(body: bytes, encoding: bytes | None, message: bytes) -> None:
    assert only_message(body, encoding, LIMIT) == message


@pytest.mark.parametrize(
    ("body", "encoding", "code", "text"),
    [
        (b"", None, Code.UNIMPLEMENTED, "no message"),
        (b"\0\0\0\0", None, Code.INTERNAL, "middle of a message"),
        (frame(b"abc")[:-1], None, Code.INTERNAL, "middle of a message"),
        (frame(b"abc") + b"\0", None, Code.UNIMPLEMENTED, "more than the one message"),
        (frame(b"x" * 101), None, Code.RESOURCE_EXHAUSTED, r"larger than max \(101 vs. 100\)"),
        (b"\0\xff\xff\xff\xff", None, Code.RESOURCE_EXHAUSTED, r"larger than max \(4294967295 vs. 100\)"),
        (b"\x02\0\0\0\0", None, Code.INTERNAL, "unexpected payload format 2"),
        (compressed(b"a"), None, Code.INTERNAL, "compressed flag set with identity or empty encoding"),
        (compressed(b"a"), b"identity", Code.INTERNAL, "compressed flag set"),
        (compressed(b"a"), b"snappy", Code.UNIMPLEMENTED, 'not installed for grpc-encoding "snappy"'),
        (compressed(b"z" * 101), b"gzip", Code.RESOURCE_EXHAUSTED, r"after decompression larger than max \(101 vs"),
        (compressed(b"z" * 40_000), b"gzip", Code.RESOURCE_EXHAUSTED, r"larger than max \(101 vs"),
        (b"\1\0\0\0\2zz", b"gzip", Code.INTERNAL, "failed to decompress"),
        (b"\1\0\0\0\x0a" + gzip.compress(b"abc", mtime=0)[:10], b"gzip", Code.INTERNAL, "unexpected EOF"),
    ],
)
def test_a_body_that_is_not_one_valid_message_is_refused(
    body: bytes, encoding: bytes | None, code: Code, text: str
) -> None:
    with pytest.raises(RpcError, match=text) as caught:
        only_message(body, encoding, LIMIT)
    assert caught.value.code is code


@pytest.mark.slow
@given(st.lists(st.binary(max_size=LIMIT), max_size=8), st.data())
def test_messages_are_unframed_for_any_chunking(messages: list[bytes], data: st.DataObject) -> None:
    wire = b"".join(frame(message) if len(message) % 2 else compressed(message) for message in messages)
    unframer = Unframer(b"gzip", 2 * LIMIT)
    received = []
    while wire:
        split = data.draw(st.integers(1, len(wire)))
        unframer.feed(wire[:split])
        wire = wire[split:]
        while (message := unframer.take()) is not None:
            received.append(message)
    unframer.check_end()
    assert received == messages
    assert unframer.buffered_bytes == 0


def outcome(chunks: list[bytes]) -> list[bytes | str]:
    """Return the messages and errors that result from a body with this chunking."""
    unframer = Unframer(None, LIMIT)
    received: list[bytes | str] = []
    try:
        for chunk in chunks:
            unframer.feed(chunk)
            received += iter(unframer.take, None)
        unframer.check_end()
    except RpcError as error:
        received.append(error.message)
    return received


@pytest.mark.slow
@given(st.lists(st.binary(max_size=8) | st.sampled_from([frame(b"ab"), b"\0\0\0\0"]), max_size=6), st.integers(0, 60))
def test_the_result_for_arbitrary_bytes_does_not_depend_on_the_split(parts: list[bytes], split: int) -> None:
    wire = b"".join(parts)
    assert outcome([wire[:split], wire[split:]]) == outcome([wire])


def test_the_fast_path_unframes_only_chunks_of_complete_uncompressed_messages_within_the_limit() -> None:
    """`whole` returns the messages of a chunk, or [] to leave it to the general parser. 4 and 3 are size limits."""
    wire = frame(b"") + frame(b"four") + frame(b"")
    assert Unframer(None, 4).whole(wire) == [b"", b"four", b""]
    assert Unframer(None, 4).whole(b"") == []
    for chunk in (wire[:-1], wire[:7], wire + b"\0", b"\1" + wire[1:], b"\0\xff\xff\xff\xff"):
        assert Unframer(None, 4).whole(chunk) == []
    assert Unframer(None, 3).whole(wire) == [], "the general path reports the error"


def test_two_messages_are_unframed_at_every_split() -> None:
    wire = frame(b"one") + frame(b"two")
    for split in range(len(wire) + 1):
        unframer = Unframer(None, LIMIT)
        unframer.feed(wire[:split])
        first = list(iter(unframer.take, None))
        unframer.feed(wire[split:])
        assert first + list(iter(unframer.take, None)) == [b"one", b"two"]


def test_an_oversized_message_is_refused_at_its_prefix() -> None:
    unframer = Unframer(None, LIMIT)
    unframer.feed(frame(b"x" * 101)[:5])
    with pytest.raises(RpcError, match=r"101 vs\. 100"):
        unframer.take()


def test_eof_within_a_message_is_an_error() -> None:
    unframer = Unframer(None, LIMIT)
    unframer.feed(b"\0\0")
    assert unframer.take() is None
    with pytest.raises(RpcError, match="middle of a message"):
        unframer.check_end()


def test_known_encodings_are_accepted() -> None:
    for encoding in (None, b"identity", b"gzip"):
        check_encoding(encoding)  # raises for an unsupported grpc-encoding


@pytest.mark.parametrize(
    ("start", "text"),
    [
        (b"\0\0\0\0\x65", "larger than max (101 vs. 100)"),
        (b"\x01\xff\xff\xff\xff", "larger than max (4294967295 vs. 100)"),
        (b"\0\0\0\0\x64", "more than the one message"),
        (b"\0\0\0\x01", "larger than max (101 vs. 100)"),
        (b"", "larger than max (101 vs. 100)"),
    ],
)
def test_the_error_for_an_oversized_body_is_derived_from_its_length_prefix(start: bytes, text: str) -> None:
    """`start` is the beginning of a body above the limit of 100. Without a full prefix, the size is reported as 101.

    A prefix within the limit means that the body holds more than one message.
    """
    assert text in refusal_of_size(start, LIMIT).message


@pytest.mark.slow
@given(st.binary(max_size=20), st.lists(st.binary(min_size=1, max_size=3), min_size=1, max_size=20), st.binary())
def test_messages_that_differ_only_in_their_middle_are_framed_together(
    head: bytes, middles: list[bytes], tail: bytes
) -> None:
    """`frames_around` frames `head + middle + tail` for many middles at once, such as one event for many watch IDs.

    It needs middles of equal length, which `by_length` groups.
    """
    data = b"".join(framing.frames_around(head, alike, tail) for alike in framing.by_length(middles))
    expected = [head + middle + tail for alike in framing.by_length(middles) for middle in alike]
    assert list(framing.unframed(data)) == expected
    assert data == b"".join(map(framing.frame, expected))
    assert sorted(expected) == sorted(head + middle + tail for middle in middles)


@pytest.mark.slow
@given(st.binary(max_size=20), st.lists(st.lists(st.binary(max_size=3), min_size=1, max_size=5)), st.binary(max_size=9))
def test_a_shared_message_matches_individually_framed_ones(
    head: bytes, audiences: list[list[bytes]], tail: bytes
) -> None:
    """Messages with a common head and tail are framed once for each list of middles, and the result is cached."""
    shared = framing.SharedMessage(head, tail)
    for middles in audiences:
        alike = framing.by_length(middles)
        expected = b"".join(framing.frame(head + middle + tail) for some in alike for middle in some)
        assert shared.frames_for(alike) == expected
        assert shared.frames_for(framing.by_length(middles)) is shared.frames_for(alike)


@pytest.mark.parametrize(("following", "is_lent"), [(b"", True), (frame(b""), False), (b"\0", False)])
def test_a_large_message_that_fills_the_buffer_is_lent_without_a_copy(following: bytes, is_lent: bool) -> None:
    """`lend(1000)` returns a message only if it is that large, is complete, and has nothing buffered after it."""
    unframer, large = Unframer(None, 1 << 20), bytes(range(256)) * 4
    data = frame(large)
    for start in range(0, len(data), 100):
        assert unframer.lend(1000) is None
        unframer.feed(data[start : start + 100])
    unframer.feed(following)
    lent = unframer.lend(1000)
    assert (lent == large) if is_lent else (lent is None and unframer.take() == large)
    assert unframer.buffered_bytes == (0 if is_lent else len(following))
    unframer.feed(frame(b"short"))
    assert unframer.lend(1000) is None
