"""The owners of files, and what to do when they differ from the user of this process."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

#: Directories that all programs share. Changing their owner would break the system.
_SYSTEM_DIRECTORIES: Final = (
    "/ /etc /home /media /mnt /opt /root /run /srv /usr /usr/bin /usr/local /usr/local/bin /var /var/backups "
    "/var/cache /var/lib /var/log /var/run"
)


def nearest_visible(path: Path) -> Path:
    """Return `path`, or else its nearest parent that exists and that this user can see."""
    path = path.absolute()
    return next(one for one in (path, *path.parents) if os.path.exists(one))


def permission_advice(error: BaseException) -> str:
    """Return the text to append to the message of `error` if a file's permissions have caused it, and otherwise ""."""
    cause: BaseException | None = error
    seen = set()  # An exception that is raised again can become its own cause.
    while cause is not None and not isinstance(cause, PermissionError) and id(cause) not in seen:
        seen.add(id(cause))
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, PermissionError) and isinstance(cause.filename, str | Path) and os.name == "posix":
        return owner_advice(Path(cause.filename))
    return ""


def owner_advice(denied: Path) -> str:
    """Return the text to append to an error about the path `denied`: this user, the path's owner and the remedy."""
    path = nearest_visible(denied)
    with suppress(OSError):  # In a directory of this user's, the cause may be a file that root has written.
        if path == denied.absolute() and path.stat().st_uid == os.geteuid():
            path = next((one for one in path.iterdir() if one.stat().st_uid != os.geteuid()), path)
    status, user = path.stat(), f"{os.geteuid()}:{os.getegid()}"
    owner = f"{status.st_uid}:{status.st_gid}"
    if status.st_uid == os.geteuid():
        remedy = "Correct its mode with chmod"
    elif str(path) in _SYSTEM_DIRECTORIES.split():
        remedy = (
            "Keep that owner, and use a directory that belongs to this user. Root can create one with "
            f"`install -d -o {os.geteuid()} -g {os.getegid()} DIRECTORY`"
        )
    elif status.st_uid == 0:  # It may belong to another program, and then must keep its owner.
        remedy = f"Give this user access to it; for dualmode's own files, use `chown -R {user}`"
    else:
        remedy = f"Run it as {owner}, or change the owner of dualmode's files with `chown -R {user}`"
    mode = status.st_mode & 0o777
    return f"; dualmode runs as user {user}, and {path} belongs to {owner} with mode {mode:03o}. {remedy}"


def root_warning(directory: Path) -> str:
    """Return a warning if this process is root and would write into another user's `directory`, and otherwise ""."""
    path = nearest_visible(directory)
    status = path.stat()
    if os.geteuid() != 0 or status.st_uid == 0:
        return ""
    owner = f"{status.st_uid}:{status.st_gid}"
    return (
        f"running as root, but {path} belongs to {owner}, who cannot use the files that root writes there. Stop the "
        f"member, run `chown -R {owner}` on its data dir, and start it as that user; see `dualmode help containers`"
    )
