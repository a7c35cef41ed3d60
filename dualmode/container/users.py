"""Giving up root in a container."""

from __future__ import annotations

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

from dualmode.runtime.ownership import nearest_visible


def owner_of(path: Path) -> tuple[int, int]:
    """Return the user and group of `path`, or of the directory in which it would be created."""
    status = nearest_visible(path).stat()
    return status.st_uid, status.st_gid


def change_user(user_id: int, group_id: int) -> None:
    """Give up root for another user, and keep the groups that the container was given. Exits if that is refused."""
    if user_id == 0:
        with suppress(OSError):
            os.setgid(0)
        return
    _hand_over_standard_streams(user_id)
    try:
        become(user_id, group_id)
    except OSError as error:
        sys.exit(
            f"dualmode: cannot change to the user {user_id}: {error.strerror}. "
            f"Run the container with --user {user_id}:{group_id}, or with the capabilities SETUID and SETGID"
        )
    os.environ["HOME"] = "/nonexistent"  # Root's home is no longer readable.


def become(user_id: int, group_id: int) -> None:
    """Change all IDs of this process for good, which drops root's capabilities. Raises OSError."""
    os.setgroups([group for group in os.getgroups() if group != 0])
    os.setgid(group_id)
    os.setuid(user_id)


def _hand_over_standard_streams(user_id: int) -> None:
    """Let the user open /dev/stdout and its like, as a container runtime does for the user with which it starts."""
    for descriptor in range(3):
        with suppress(OSError):
            if os.isatty(descriptor) or stat.S_ISFIFO(os.fstat(descriptor).st_mode):
                os.fchown(descriptor, user_id, -1)
