"""Download of a snapshot into a file, verified by its SHA-256 hash."""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress
from functools import partial
from os import PathLike
from typing import IO, Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import Stream
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.runtime.platform import sync_file

_SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"


async def save_snapshot(cluster: Cluster, file: str | PathLike[str], silence_seconds: float | None = None) -> int:
    """Save a snapshot and return its size in bytes. Raises CallError and OSError.

    The download fails if the member sends nothing for `silence_seconds`, by default the client's timeout.
    """
    part = f"{os.fspath(file)}.part"
    try:
        with open(part, "wb", opener=partial(os.open, mode=0o600)) as target:  # noqa: ASYNC230 - only fsync is slow
            size, is_intact = await cluster.read_stream(
                _SNAPSHOT, lambda stream, _: _receive(stream, target, silence_seconds or cluster.timeout)
            )
            if not is_intact:
                raise CallError(Code.DATA_LOSS, "the snapshot is incomplete or corrupt: its hash does not match")
            target.flush()
            await cluster.link.in_thread(partial(sync_file, target.fileno()))
        os.replace(part, file)
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(part)
        raise
    return size


async def _receive(stream: Stream, target: IO[bytes], silence_seconds: float) -> tuple[int, bool]:
    """Write the snapshot, including its trailing hash, and return its size and whether the hash matches."""
    target.seek(0)
    target.truncate()
    digest = hashlib.sha256()
    size, newest_blob = 0, b""  # the last blob is the hash of all before it
    response = None
    stream.send(b"", is_last=True)
    try:
        while (message := await stream.receive(silence_seconds)) is not None:
            response = pb.SnapshotResponse.FromString(message)
            digest.update(newest_blob)
            newest_blob = response.blob
            size += len(newest_blob)
            target.write(newest_blob)
    except TimeoutError:
        raise CallError(Code.DEADLINE_EXCEEDED, "the member stopped sending its snapshot") from None
    return size, response is not None and not response.remaining_bytes and digest.digest() == newest_blob
