"""The files of one directory as a stream of bytes, with checksums.

    size of all files (8)
    for each file:  length of the name (1), name, size (8), contents, CRC-32C of the name and the contents (4)
    0 (1)

Integers are big-endian. `tarfile` has no checksum of the contents, and cannot be fed as the data arrives.
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Generator
from pathlib import Path
from typing import Final

from google_crc32c import extend as extend_crc

from dualmode import limits
from dualmode.runtime import platform
from dualmode.runtime.directories import sync_directory

_NAME: Final = re.compile(rb"[0-9A-Za-z][0-9A-Za-z.-]*")
_SIZE: Final = struct.Struct(">Q")
_CRC: Final = struct.Struct(">I")


class ArchiveError(Exception):
    """An archive is damaged or incomplete."""


def pack(directory: Path, names: list[str]) -> Generator[bytes, None, None]:
    """Yield an archive of the named files, and delete each as it is read, to free its space early. Raises `OSError`."""
    sizes = [(directory / name).stat().st_size for name in names]
    yield _SIZE.pack(sum(sizes))
    for name, left_bytes in zip(names, sizes, strict=True):
        with (directory / name).open("rb", buffering=0) as file:
            (directory / name).unlink()
            encoded = name.encode()
            crc = extend_crc(0, encoded)
            yield bytes([len(encoded)]) + encoded + _SIZE.pack(left_bytes)
            while left_bytes:
                chunk = file.read(min(left_bytes, limits.SNAPSHOT_READ_BYTES))
                if not chunk:
                    raise OSError(f"{directory / name} has shrunk")
                left_bytes, crc = left_bytes - len(chunk), extend_crc(crc, chunk)
                yield chunk
        yield _CRC.pack(crc)
    yield b"\0"


class Unpacker:
    """The writer of an archive's files into a new directory. Its methods raise `ArchiveError` and `OSError`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700)
        self._directory = directory
        #: The size of all files, or 0 until the archive has announced it.
        self.total_bytes = 0
        self._data = b""
        self._is_complete = False
        self._steps = self._write_files()

    def write(self, data: bytes) -> None:
        """Take the next part of the archive."""
        self._data += data
        next(self._steps, None)
        if self._is_complete and self._data:
            raise ArchiveError("data follows the last file")

    def finish(self) -> None:
        """Make the files and their names durable."""
        if not self._is_complete:
            raise ArchiveError("the last file is missing")
        for path in self._directory.iterdir():
            with path.open("rb") as file:
                platform.sync_file(file.fileno())
        sync_directory(self._directory)

    def close(self) -> None:
        """Close the file that is being written."""
        self._steps.close()

    def _write_files(self) -> Generator[None, None, None]:
        """Parse the archive, yielding whenever more data is needed."""
        [total_bytes] = _SIZE.unpack((yield from self._take(_SIZE.size)))
        self.total_bytes = total_bytes
        while length := (yield from self._take(1))[0]:
            name = yield from self._take(length)
            [size_bytes] = _SIZE.unpack((yield from self._take(_SIZE.size)))
            total_bytes -= size_bytes
            if not _NAME.fullmatch(name) or total_bytes < 0:
                raise ArchiveError(f"the file {name!r} has an invalid name or size")
            crc = yield from self._write_file(name, size_bytes)
            if (yield from self._take(_CRC.size)) != _CRC.pack(crc):
                raise ArchiveError(f"the file {name.decode()} was damaged on its way")
        if total_bytes:
            raise ArchiveError("a file is missing")
        self._is_complete = True

    def _write_file(self, name: bytes, size_bytes: int) -> Generator[None, None, int]:
        """Write one file, and return its checksum."""
        start, end, crc = 0, 0, extend_crc(0, name)
        with open(os.open(self._directory / name.decode(), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            while end < size_bytes:
                chunk = yield from self._take(1, size_bytes - end)
                end, crc = end + file.write(chunk), extend_crc(crc, chunk)
                if end == size_bytes or end - start >= limits.SNAPSHOT_SYNC_BYTES:
                    file.flush()
                    # Waiting for a sync could make the sender time out.
                    platform.start_write_back(file.fileno(), start, end - start)
                    start = end
        return int(crc)

    def _take(self, min_bytes: int, max_bytes: int = 0) -> Generator[None, None, bytes]:
        """Wait for `min_bytes` of data, and return that much, or up to `max_bytes`."""
        while len(self._data) < min_bytes:
            yield
        end = max(min_bytes, max_bytes)
        taken, self._data = self._data[:end], self._data[end:]
        return taken
