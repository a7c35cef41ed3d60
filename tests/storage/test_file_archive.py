"""An archive arrives as it was sent, or is refused."""

import os
import struct
from contextlib import closing

import pytest
from google_crc32c import value as crc_of

from dualmode import limits
from dualmode.storage.file_archive import ArchiveError, Unpacker, pack
from tests.storage.archives import unpack

FILES = {"000007.sst": b"rows" * 5, "empty": b"", "CURRENT": b"x"}


@pytest.fixture
def archive(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "SNAPSHOT_READ_BYTES", 7)
    for name, content in FILES.items():
        (tmp_path / name).write_bytes(content)
    return b"".join(pack(tmp_path, list(FILES)))


@pytest.mark.parametrize("chunk_bytes", [1, 5, 1000])
def test_the_files_arrive_in_chunks_of_any_size(tmp_path, archive, chunk_bytes):
    with closing(Unpacker(tmp_path / "copy")) as unpacker:
        for start in range(0, len(archive), chunk_bytes):
            unpacker.write(archive[start : start + chunk_bytes])
        unpacker.finish()
    assert {path.name: path.read_bytes() for path in (tmp_path / "copy").iterdir()} == FILES
    assert os.listdir(tmp_path) == ["copy"]


@pytest.mark.slow
def test_every_flipped_bit_and_every_wrong_length_is_refused(tmp_path, archive):
    number, size_bytes = int.from_bytes(archive), len(archive)
    flipped = [(number ^ 1 << bit).to_bytes(size_bytes) for bit in range(8 * size_bytes)]
    for place, damaged in enumerate([*flipped, *(archive[:end] for end in range(size_bytes)), archive + b"\0"]):
        with pytest.raises((ArchiveError, OSError)):
            unpack(tmp_path / str(place), damaged)


@pytest.mark.parametrize("name", [b"../outside", b"/outside", b"..", b".", b"a/b", b"a\0", b"a\n", b"\xff"])
def test_a_name_cannot_leave_the_directory(tmp_path, name):
    archive = struct.pack(">QB", 0, len(name)) + name + struct.pack(">QIB", 0, crc_of(name), 0)
    with pytest.raises(ArchiveError, match="invalid name"):
        unpack(tmp_path / "copy", archive)
    assert list(tmp_path.rglob("*")) == [tmp_path / "copy"]
