"""The form in which a database is sent to the members."""

import io
import struct
from random import Random

import cramjam
import pytest

from dualmode.backups.format.compressed_databases import BLOCK_BYTES, CompressingFile, read_blocks
from dualmode.errors import StorageError


def decompressed(data):
    file = io.BytesIO()
    for offset, block in read_blocks(io.BytesIO(data)):
        file.seek(offset)
        file.write(block)
    return file.getvalue()


@pytest.mark.parametrize("seed", range(5))
def test_any_writes_and_seeks_give_the_same_file(seed):
    rng, expected, output = Random(seed), io.BytesIO(), CompressingFile(compressed := io.BytesIO())
    for size_bytes in rng.sample([0, 1, 4096, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES + 7], 6):
        data = rng.choice([rng.randbytes(size_bytes), b"x" * size_bytes])
        offset = rng.choice([None, rng.randrange(len(expected.getvalue()) + 1)])
        for file in (expected, output):
            if offset is not None:
                file.seek(offset)
            file.write(data)
    assert decompressed(compressed.getvalue()) == expected.getvalue()
    assert output.size_bytes == len(expected.getvalue())


def block_of(frame):
    return struct.pack("<qI", 0, len(frame)) + bytes(frame)


@pytest.mark.parametrize(
    "data",
    [
        b"short",
        block_of(b"no frame"),
        block_of(cramjam.zstd.compress(b"abc" * 99))[:-1],
        block_of(cramjam.zstd.compress(bytes(BLOCK_BYTES + 1))),
    ],
    ids=["header", "frame", "truncated", "too large"],
)
def test_another_format_is_refused(data):
    with pytest.raises(StorageError, match="invalid compressed block"):
        decompressed(data)
