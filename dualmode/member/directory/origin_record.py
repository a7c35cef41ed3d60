"""The file `member/origin.json`, by which a member recognises a copy of its files, as from cp, tar, rsync or restic.

The file contains its own creation time, which no program can set. That time survives a reboot, a remount, a new owner
and a rename. Each write creates a new file, so an older record that is copied over it in place differs too. A snapshot
of a block device or of a file system keeps the time. ext4 with 128-byte inodes and some network file systems report
none. Neither case is recognised. A file in an overlay's lower layer belongs to an image, and counts as a copy once its
owner is changed, which copies it to the upper layer.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.member.directory import record_files
from dualmode.runtime import log, platform
from dualmode.runtime.directories import sync_directory, unfinished_path

NAME: Final = "origin.json"

_log = log.get("member")


def is_copy(member_dir: Path) -> bool:
    """Return whether the files are known to have been copied since the member last confirmed them."""
    path, recorded, actual = member_dir / NAME, 0, 0
    with record_files.ignored_if_unreadable(path), path.open("rb") as file:
        recorded, actual = record_files.read(path)["createdAt"], platform.creation_time_ns(file.fileno())
    return bool(recorded and actual and recorded != actual)


def is_confirmed(member_dir: Path) -> bool:
    """Return whether the member has confirmed these very files."""
    return (member_dir / NAME).exists() and not is_copy(member_dir)


def confirm(member_dir: Path) -> None:
    """Record that these files are current, and any copy of them is not. A failure, usually a full disk, is logged."""
    path = member_dir / NAME
    try:
        with unfinished_path(path).open("wb") as file:
            file.write(record_files.with_checksum({"createdAt": platform.creation_time_ns(file.fileno())}).encode())
            file.flush()
            platform.sync_file(file.fileno())
        unfinished_path(path).replace(path)
        sync_directory(member_dir)
    except OSError as error:
        _log.warning("cannot record that the member's files are current", path=str(path), error=str(error))
