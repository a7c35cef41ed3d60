"""The frame reader returns the same frames however its input is split."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.http.native.frame_reader import FrameReader
from tests.http.wire import PREFACE, frame

FRAMES = [(0, 1, 3, b"abc"), (6, 0, 0, bytes(8)), (1, 4, 2**31 - 1, b""), (0, 0, 5, bytes(300))]
STREAM = PREFACE + b"".join(frame(*each) for each in FRAMES)


def read(pieces: list[bytes]) -> list[tuple[int, int, int, bytes]]:
    reader = FrameReader(16_384, PREFACE)
    return [each for piece in pieces for each in reader.frames(piece, 0.0)]


@pytest.mark.parametrize("at", range(1, len(STREAM)))
def test_input_split_in_two(at: int) -> None:
    assert read([STREAM[:at], STREAM[at:]]) == FRAMES


def test_input_split_into_single_bytes() -> None:
    assert read([STREAM[at : at + 1] for at in range(len(STREAM))]) == FRAMES


@given(st.lists(st.integers(1, 40), min_size=1))
def test_input_split_at_arbitrary_points(sizes: list[int]) -> None:
    pieces, rest = [], STREAM
    for size in sizes:
        pieces.append(rest[:size])
        rest = rest[size:]
    assert read([piece for piece in [*pieces, rest] if piece]) == FRAMES


def test_a_frame_in_many_chunks_is_joined_once() -> None:
    """A 1 MiB frame in 100-byte chunks takes linear work, not 10,000 joins of a growing buffer."""
    reader = FrameReader(1 << 20, b"")
    whole = frame(0, 0, 1, bytes(1 << 20))
    found = []
    for at in range(0, len(whole), 100):
        found += reader.frames(whole[at : at + 100], 0.0)
        assert len(reader._chunks) <= len(whole) // 100 + 1
    assert [len(each[3]) for each in found] == [1 << 20]


def test_a_frame_that_is_too_long_is_refused_by_its_header() -> None:
    reader = FrameReader(100, b"")
    good = frame(0, 0, 1, bytes(100))
    assert len(reader.frames(good, 0.0)) == 1
    assert reader.error is None
    assert len(reader.frames(good + frame(0, 0, 1, bytes(101))[:9], 0.0)) == 1
    assert reader.error is not None


def test_the_start_time_of_an_incomplete_frame_is_tracked() -> None:
    reader = FrameReader(100, b"")
    whole = frame(0, 0, 1, b"abc")

    def feed(data: bytes, now: float) -> float | None:
        reader.frames(data, now)
        return reader.partial_since

    assert feed(whole, 1.0) is None
    assert feed(whole[:5], 2.0) == 2.0
    assert feed(whole[5:7], 3.0) == 2.0
    assert feed(whole[7:] + whole[:2], 4.0) == 4.0
    assert feed(whole[2:], 5.0) is None
