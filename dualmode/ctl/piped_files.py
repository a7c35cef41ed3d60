"""Support for TLS files that are pipes, as in `--cacert <(kubectl get secret ...)`."""

from __future__ import annotations

import os
import stat

from dualmode.runtime import platform


def rereadable(path: str) -> str:
    """Return `path`, or for a pipe the path of a private copy that can be read repeatedly until the process exits."""
    try:
        if not stat.S_ISFIFO(os.stat(path).st_mode):
            return path
        with open(path, "rb") as pipe:
            data = pipe.read()
    except (OSError, ValueError):
        return path  # the code that opens it reports the error
    return platform.private_copy(data)
