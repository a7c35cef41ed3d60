"""The files that a test has open. The whole process's count also falls when earlier tests' garbage is collected."""

import os
from pathlib import Path


def open_file_count(directory):
    """Return the number of this process's descriptors for regular files under `directory`."""
    # psutil fails if any descriptor, such as an inherited standard output, is of a file that this user cannot reach.
    paths = [Path(os.path.realpath(link)) for link in Path("/proc/self/fd").iterdir()]
    return sum(path.is_relative_to(directory.resolve()) and path.is_file() for path in paths)
