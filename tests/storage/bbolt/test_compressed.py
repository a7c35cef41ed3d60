"""The form in which a database is sent to the members."""

import io
import struct
from itertools import accumulate
from random import Random

import cramjam
import pytest

from dualmode.errors import StorageError
from dualmode.storage.bbolt.compressed import BLOCK_BYTES, CACHE_BYTES, CompressedData, CompressingFile


@pytest.mark.parametrize("seed", range(5))
def test_parts_that_are_written_in_any_order_are_read_in_any_slices(seed):
    rng, output = Random(seed), CompressingFile(file := io.BytesIO())
    sizes = rng.sample([0, 1, 4096, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES + 7], 6)
    parts = [rng.choice([rng.randbytes(size_bytes), b"x" * size_bytes]) for size_bytes in sizes]
    offsets, expected = [0, *accumulate(sizes)], b"".join(parts)
    for numbers in rng.sample([(0, 1), (2, 3), (4, 5)], 3):
        output.seek(offsets[numbers[0]])
        for number in numbers:
            output.write(parts[number])
    data = CompressedData(io.BytesIO(file.getvalue()))
    assert len(data) == len(expected)
    bounds = [max(0, offset + shift) for offset in offsets for shift in (-1, 0, 1)]
    for start, end in [(None, None), *(rng.choices(bounds, k=2) for _ in range(20))]:
        assert data[start:end] == expected[start:end]


class CountedFile(io.BytesIO):
    reads = 0

    def read(self, size):
        self.reads += 1
        return super().read(size)


def test_recent_blocks_are_decompressed_once_and_earlier_ones_are_dropped():
    CompressingFile(written := io.BytesIO()).write(bytes(2 * CACHE_BYTES))
    data = CompressedData(file := CountedFile(written.getvalue()))

    def reads_for(start, end):
        before = file.reads
        assert {data[offset : offset + 1] for offset in range(start, end, BLOCK_BYTES // 2)} == {b"\0"}
        return file.reads - before

    assert reads_for(0, 2 * CACHE_BYTES) == 2 * CACHE_BYTES // BLOCK_BYTES
    assert reads_for(CACHE_BYTES, 2 * CACHE_BYTES) == 0
    assert reads_for(0, 1) == 1


def block(content, offset=0, size_bytes=None):
    frame = bytes(cramjam.zstd.compress(content))
    return struct.pack("<QII", offset, len(content) if size_bytes is None else size_bytes, len(frame)) + frame


INVALID = {
    "header": b"short",
    "frame": struct.pack("<QII", 0, 3, 8) + b"no frame",
    "huge frame": struct.pack("<QII", 0, 3, 1 << 31),
    "truncated": block(b"abc" * 99)[:-1],
    "empty": block(b""),
    "too large": block(bytes(BLOCK_BYTES + 1)),
    "longer than declared": block(b"abc", size_bytes=2),
    "shorter than declared": block(b"abc", size_bytes=4),
    "gap": block(b"abc") + block(b"d", 4),
    "overlap": block(b"abc") + block(b"d", 2),
    "no beginning": block(b"abc", 1),
}


@pytest.mark.parametrize("name", INVALID)
def test_another_format_is_refused(name):
    with pytest.raises(StorageError, match="invalid compressed block"):
        CompressedData(io.BytesIO(INVALID[name]))[:]
