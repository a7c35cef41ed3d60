"""The download of a snapshot into a file."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.snapshots import save_snapshot
from dualmode.client.status import CallError, lost


class ScriptedStream:
    """A stream that returns the given blobs and raises the given errors, in order."""

    def __init__(self, *steps: bytes | CallError) -> None:
        self._steps = iter(steps)

    def send(self, message: bytes, is_last: bool) -> None:
        pass

    async def receive(self, timeout_seconds: float) -> bytes | None:
        step = next(self._steps, None)
        if isinstance(step, CallError):
            raise step
        return None if step is None else pb.SnapshotResponse(blob=step).SerializeToString()


async def test_a_retried_download_discards_the_first_attempt(tmp_path: Path) -> None:
    """The hash covers the received bytes rather than the file, so it would not reveal leftovers."""
    data = b"database"
    digest = hashlib.sha256(data).digest()

    async def read_stream(path: str, read: Callable[[Any, float], Awaitable[object]]) -> object:
        with pytest.raises(CallError):
            await read(ScriptedStream(b"partial" * 100, lost("connection reset", may_have_left=True)), 5)
        return await read(ScriptedStream(data, digest), 5)

    link = SimpleNamespace(in_thread=trio.to_thread.run_sync)
    cluster: Any = SimpleNamespace(read_stream=read_stream, timeout=5, link=link)
    assert await save_snapshot(cluster, tmp_path / "snapshot") == len(data + digest)
    assert (tmp_path / "snapshot").read_bytes() == data + digest
