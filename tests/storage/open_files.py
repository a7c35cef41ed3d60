"""The files that a test has open. The whole process's count also falls when earlier tests' garbage is collected."""

import os
from contextlib import suppress


def open_file_count(directory):
    """Return the number of this process's descriptors for regular files under `directory`."""
    # psutil fails if any descriptor, such as an inherited standard output, is of a file that this user cannot reach.
    files = {_identity(path) for path in directory.rglob("*") if path.is_file()} - {None}
    return sum(_identity(int(descriptor)) in files for descriptor in os.listdir("/dev/fd"))


def _identity(file):
    """Return the device and inode of a path or a descriptor, or None if it has been deleted or closed meanwhile."""
    with suppress(OSError):
        status = os.stat(file)
        return status.st_dev, status.st_ino
    return None
