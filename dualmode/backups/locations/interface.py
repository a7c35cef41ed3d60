"""The operations that backups need from the place where they are stored."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final, Protocol

#: Receives the name of a step and the number of bytes or items that it has processed.
Progress = Callable[[str, int], None]

#: An unfinished backup older than this was left by a process that was killed.
ABANDONED_SECONDS: Final = 24 * 3600.0
#: The subfolder with the segments of continuous backups.
CHANGES_FOLDER: Final = "changes"


def no_progress(stage: str, count: int) -> None:
    """Discard a progress report."""


class Location(Protocol):
    """A directory, or a prefix in a bucket. `str()` returns its path or URL. Failures raise LocationError."""

    #: The directory, or None for a bucket.
    path: Path | None

    def address_of(self, name: str) -> str:
        """Return the path or URL of the file `name`, for messages."""

    def sizes(self) -> dict[str, int]:
        """Return the names of the files directly in the location, with their sizes in bytes if they are backups.

        `CHANGES_FOLDER` is among them if it exists.
        """

    def names_in(self, folder: str) -> list[str]:
        """Return the names of the files in a subfolder."""

    def size_of(self, name: str) -> int | None:
        """Return the size in bytes with which the file `name` is listed, or None. It needs no permission to read."""

    def read(self, name: str) -> bytes:
        """Return the contents of a small file."""

    def write(self, name: str, data: bytes) -> None:
        """Store a small file in a subfolder, durably and in one request."""

    def read_start(self, name: str, size_bytes: int) -> bytes:
        """Return the first `size_bytes` of a file."""

    def local_file(self, name: str, scratch: Path | None, progress: Progress) -> AbstractContextManager[Path]:
        """Provide the file `name` on disk. A download is kept in the directory `scratch` until the block ends."""

    def store(self, source: Path, name: str, progress: Progress) -> None:
        """Store the file `source` durably, possibly by moving it."""

    def mark(self, name: str) -> None:
        """Create the empty file `name` durably."""

    def delete(self, name: str) -> None:
        """Delete the file `name`, if it exists."""

    def delete_all(self, names: list[str]) -> None:
        """Delete those of the files that exist, with as few requests as possible. A failure can leave any of them."""

    def remove_scratch(self, now: float) -> None:
        """Delete the temporary files of backups that were interrupted long before the Unix time `now`, if possible."""


def shell_word(location: Location) -> str:
    """Return the path or URL of `location`, quoted for a command that a message recommends."""
    return shlex.quote(str(location))
