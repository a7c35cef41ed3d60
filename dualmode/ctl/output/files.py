"""An output file that gets its name only when it is complete."""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from dualmode.runtime import platform


@contextmanager
def complete_file(name: str) -> Iterator[BinaryIO]:
    """Yield a file that replaces `name` if the block succeeds, and is deleted otherwise. Raises OSError.

    A new file is private, and a replaced one keeps its mode and, if possible, its owner. A pipe or device is written
    directly.
    """
    existing = os.stat(name) if os.path.exists(name) else None
    if existing and not stat.S_ISREG(existing.st_mode):
        with open(name, "wb") as stream:
            yield stream
        return
    target = os.path.realpath(name)
    descriptor, part = tempfile.mkstemp(".part", f"{os.path.basename(target)}.", os.path.dirname(target))
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            if existing:
                _copy_access(descriptor, existing)
            platform.sync_file(descriptor)
        os.replace(part, target)
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(part)
        raise


def _copy_access(descriptor: int, existing: os.stat_result) -> None:
    """Give a file the owner and mode of `existing`. Without that owner, it stays private: the mode is for its group."""
    with suppress(PermissionError):
        if hasattr(os, "fchown"):
            os.fchown(descriptor, existing.st_uid, existing.st_gid)
        platform.set_mode(descriptor, stat.S_IMODE(existing.st_mode))
