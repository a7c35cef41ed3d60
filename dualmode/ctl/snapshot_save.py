"""Does: takes a snapshot of a running member into a file, which appears under its name only when it is whole."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from dualmode.client.core.snapshots import save_snapshot
from dualmode.client.status import CallError
from dualmode.ctl.concurrent_session import ConcurrentSession
from dualmode.ctl.faults import innermost
from dualmode.ctl.global_flags import GlobalOptions
from dualmode.errors import StorageError

#: A member with much data takes its time before it sends any, and a slow disk between two pieces.
_LONGEST_SILENCE_SECONDS: Final = 120.0


def save(options: GlobalOptions, file: Path, endpoint: str) -> int:
    """Gives the number of bytes. Raises StorageError, StartError."""

    session = ConcurrentSession(options)

    async def receive() -> int:
        async with session.connected(endpoint) as cluster:
            return await save_snapshot(cluster, file, _LONGEST_SILENCE_SECONDS)

    try:
        return trio.run(receive)
    except BaseExceptionGroup as group:
        error = innermost(group)
        if isinstance(error, OSError):
            raise StorageError(f"could not write {file}: {error.strerror}") from None
        if isinstance(error, CallError):
            raise StorageError(f"cannot take a snapshot from {session.url_of(endpoint)}: {error}") from None
        raise error from None
