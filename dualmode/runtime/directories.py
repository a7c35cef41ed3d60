"""Private directories and copies, and changes to a directory that survive a crash."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from dualmode.runtime import platform

#: The directory that `mkfs` creates at the top of an otherwise empty volume.
LOST_AND_FOUND: Final = "lost+found"


def make_private_directory(path: Path) -> None:
    """Create `path` and its missing parents with mode 0700. Existing directories keep their mode.

    `Path.mkdir(parents=True)` applies its mode to the last component only.
    """
    try:
        path.mkdir(mode=0o700, exist_ok=True)
    except FileNotFoundError:
        if path.parent == path:
            raise
        make_private_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)


def sync_directory(directory: Path) -> None:
    """Make the entries of a directory durable. Raises `OSError`."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        platform.sync_file(descriptor)
    finally:
        os.close(descriptor)


def unfinished_path(path: Path) -> Path:
    """Return the file that an interrupted `write_durably` of `path` may leave behind."""
    return path.with_suffix(".tmp")


def write_durably(path: Path, content: str | bytes, mode: int | None = None) -> None:
    """Replace the file at `path` atomically and sync it to disk. Raises `OSError`.

    `mode` is set before anything is written. Without it, the umask decides. Writers of one path must take turns.
    """
    temporary = unfinished_path(path)
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode or 0o666), "wb") as file:
        if mode is not None:
            platform.set_mode(file.fileno(), mode)
        file.write(content.encode() if isinstance(content, str) else content)
        file.flush()
        platform.sync_file(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


def copy_privately(source: str | Path, target: str | Path) -> None:
    """Copy a file's contents to `target`, which only its owner can read at any moment. Raises `OSError`.

    The target's directory is no protection, because it may be the root of a volume that everybody may enter.
    """
    with suppress(FileNotFoundError):
        os.unlink(target)
    os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
    shutil.copyfile(source, target)
