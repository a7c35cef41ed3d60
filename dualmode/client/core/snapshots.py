"""Does: takes a snapshot of the data into a file, and proves it by its hash."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from functools import partial
from os import PathLike
from typing import IO, Any, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import Stream
from dualmode.client.status import CallError
from dualmode.errors import Code

_SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"


async def save_snapshot(cluster: Cluster, file: str | PathLike[str], silence_seconds: float | None = None) -> int:
    """Gives its size in bytes. A member that says nothing for so long (None: for the time that a call has) is given up.
    Raises CallError, OSError."""
    part = f"{os.fspath(file)}.part"
    try:
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as target:
            size, is_whole = await cluster.read_stream(
                _SNAPSHOT, lambda stream: _receive(stream, target, silence_seconds or cluster.timeout)
            )
            if not is_whole:
                raise CallError(Code.DATA_LOSS, "the snapshot did not arrive whole: its hash does not fit")
            target.flush()
            await cluster.link.in_thread(partial(os.fsync, target.fileno()))
        os.replace(part, file)
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(part)
        raise
    return size


async def _receive(stream: Stream, target: IO[bytes], silence_seconds: float) -> tuple[int, bool]:
    """How many bytes came, and whether they are whole: the last 32 are the hash of all before them. They stay in the
    file, for whoever restores it."""
    target.seek(0)
    target.truncate()
    digest = hashlib.sha256()
    size, held = 0, b""  # the blob received last: the hash, if it is the last one
    answer: Any = None
    try:
        await stream.send(b"")
        await stream.close_send()
        while (message := await stream.receive(silence_seconds)) is not None:
            answer = pb.SnapshotResponse.FromString(message)
            digest.update(held)
            held = answer.blob
            size += len(held)
            target.write(held)
    except TimeoutError:
        raise CallError(Code.DEADLINE_EXCEEDED, "the member stopped sending its snapshot") from None
    return size, answer is not None and not answer.remaining_bytes and digest.digest() == held
