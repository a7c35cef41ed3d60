"""Directories that only their owner can read."""

from __future__ import annotations

from pathlib import Path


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
