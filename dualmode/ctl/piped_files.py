"""Does: keeps what a pipe holds, so that it can be read as often as a file: `--cacert <(kubectl get secret ...)`."""

from __future__ import annotations

import os
import stat

from dualmode.runtime import platform


def rereadable(path: str) -> str:
    """The path, or for a pipe that of a copy in memory, which lives as long as this process."""
    try:
        if not stat.S_ISFIFO(os.stat(path).st_mode):
            return path
        with open(path, "rb") as pipe:
            data = pipe.read()
    except (OSError, ValueError):
        return path  # who needs it says what is wrong with it
    return platform.private_copy(data)
