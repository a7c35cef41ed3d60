"""A helper for tests that stand in for the peer transport."""

from contextlib import closing
from pathlib import Path

from dualmode.storage.file_archive import Unpacker


def unpack(directory: Path, archive: bytes) -> None:
    """Write the files of a complete archive into a new directory, durably."""
    with closing(Unpacker(directory)) as unpacker:
        unpacker.write(archive)
        unpacker.finish()
