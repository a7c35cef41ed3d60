"""A program that checks that a store recovers after another process has filled its 100 MB disk.

unshare --map-root-user --mount python -m tests.storage.on_a_small_disk DIRECTORY ENGINE
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from dualmode.errors import NoSpaceError
from dualmode.storage.backend import Backend

#: An engine checks for free space every five seconds.
RECOVERY_SECONDS = 20.0


def write(backend: Backend, key: bytes) -> None:
    batch = backend.new_batch()
    batch.put(key, os.urandom(200_000))
    backend.write(batch)


def main(disk: Path, engine: str) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk], check=True)
    backend = Backend.open(disk / "store", new_engine=engine)
    write(backend, b"before")
    other = disk / "other"
    with contextlib.suppress(OSError), other.open("wb", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))
    with pytest.raises(Exception, match="No space left"):  # noqa: PT012
        if engine == "rocksdb":
            backend._engine._database.flush(True)  # the disk filled up after the last check
        backend.flush()
    assert not backend.has_recovered
    assert len(backend.get(b"before")) == 200_000
    other.unlink()
    deadline = time.monotonic() + RECOVERY_SECONDS
    while not (backend.has_recovered and backend.can_write):
        with contextlib.suppress(NoSpaceError):
            backend.flush()  # as the log compactor does repeatedly
        assert time.monotonic() < deadline, "the store did not recover after disk space was freed"
        time.sleep(0.1)
    write(backend, b"after")
    backend.close()
    backend = Backend.open(disk / "store")
    assert [key for key, _ in backend.scan(b"", b"z")] == [b"after", b"before"]
    backend.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
