"""The files that a test has open. The whole process's count also falls when earlier tests' garbage is collected."""

from pathlib import Path

import psutil


def open_file_count(directory):
    """Return the number of this process's descriptors for regular files under `directory`."""
    return sum(Path(file.path).is_relative_to(directory.resolve()) for file in psutil.Process().open_files())
