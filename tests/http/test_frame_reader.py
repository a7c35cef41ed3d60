"""The frame reader returns the same frames however its input is split."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.http.native.frame_reader import FrameReader
from tests.http.wire import PREFACE, frame

FRAMES = [(0, 1, 3, b"abc"), (6, 0, 0, bytes(8)), (1, 4, 2**31 - 1, b""), (0, 0, 5, bytes(300))]
STREAM = PREFACE + b"".join(frame(*fields) for fields in FRAMES)


def read(chunks: list[bytes]) -> list[tuple[int, int, int, bytes]]:
    reader = FrameReader(16_384, PREFACE)
    return [sent for chunk in chunks for sent in reader.frames(chunk, 0.0)]


def test_input_split_in_two_yields_the_same_frames() -> None:
    for offset in range(1, len(STREAM)):
        assert read([STREAM[:offset], STREAM[offset:]]) == FRAMES, offset


def test_input_split_into_single_bytes_yields_the_same_frames() -> None:
    assert read([STREAM[offset : offset + 1] for offset in range(len(STREAM))]) == FRAMES


@pytest.mark.slow
@given(st.lists(st.integers(1, 40), min_size=1))
def test_input_split_at_arbitrary_points_yields_the_same_frames(sizes: list[int]) -> None:
    chunks, rest = [], STREAM
    for size in sizes:
        chunks.append(rest[:size])
        rest = rest[size:]
    assert read([chunk for chunk in [*chunks, rest] if chunk]) == FRAMES


def test_a_frame_in_many_chunks_is_joined_once() -> None:
    """A 1 MiB frame in 100-byte chunks takes linear work, not 10,000 joins of a growing buffer."""
    reader = FrameReader(1 << 20, b"")
    encoded = frame(0, 0, 1, bytes(1 << 20))
    found = []
    for offset in range(0, len(encoded), 100):
        found += reader.frames(encoded[offset : offset + 100], 0.0)
        assert found or len(reader._chunks) == offset // 100 + 1, "chunks stay separate until the frame is complete"
    assert [len(payload) for _, _, _, payload in found] == [1 << 20]


def test_a_frame_that_is_too_long_is_refused_by_its_header() -> None:
    """The limit is 100 bytes.

    The 9-byte header of a 101-byte frame is enough, and earlier frames are still returned.
    """
    reader = FrameReader(100, b"")
    good = frame(0, 0, 1, bytes(100))
    assert len(reader.frames(good, 0.0)) == 1
    assert reader.error is None
    assert len(reader.frames(good + frame(0, 0, 1, bytes(101))[:9], 0.0)) == 1
    assert reader.error is not None


def test_the_start_time_of_an_incomplete_frame_is_tracked() -> None:
    """`partial_since` is when the first byte of the incomplete frame arrived, or None between frames."""
    reader = FrameReader(100, b"")
    encoded = frame(0, 0, 1, b"abc")

    def feed(data: bytes, now: float) -> float | None:
        reader.frames(data, now)
        return reader.partial_since

    assert feed(encoded, 1.0) is None
    assert feed(encoded[:5], 2.0) == 2.0
    assert feed(encoded[5:7], 3.0) == 2.0
    assert feed(encoded[7:] + encoded[:2], 4.0) == 4.0
    assert feed(encoded[2:], 5.0) is None


LARGE = frame(0, 0, 1, bytes(16_384))


@pytest.mark.parametrize(
    ("received_bytes", "following", "bulk_bytes"),
    [
        (0, LARGE, 3 * len(LARGE)),
        (100, b"", 2 * len(LARGE) - 100),
        (5, b"", 4),  # only the rest of the frame header is known
        (0, frame(0, 1, 1, bytes(16_384)), 2 * len(LARGE)),  # END_STREAM starts the request's work
        (0, frame(0, 0, 3, bytes(16_384)), 2 * len(LARGE)),  # a streamed body may hold thousands of requests
        (0, frame(0, 0, 1, b"a") * 100, 2 * len(LARGE)),
        (0, frame(9, 0, 1, bytes(16_384)), 2 * len(LARGE)),  # CONTINUATION
    ],
    ids=["large", "partial", "partial-header", "last", "streamed", "small", "header-block"],
)
def test_only_large_frames_that_extend_a_buffered_body_count_as_bulk(received_bytes, following, bulk_bytes) -> None:
    """The input starts with two large frames of stream 1, the only one whose body is buffered."""
    reader, data = FrameReader(16_384, b""), 2 * LARGE + following
    reader.frames(data[:received_bytes], 0.0)
    assert reader.bulk_end(data, received_bytes, lambda stream_id: stream_id == 1) == received_bytes + bulk_bytes
