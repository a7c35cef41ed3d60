"""Does: the Snapshot call of the Maintenance service: the whole store as a bbolt file, streamed while it is made.

A thread makes a piece while the one before it is sent. That is Python's work, so the thread lets go of the interpreter
every millisecond or so, for the member's other clients.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

import trio

from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError, StorageError
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.replica.replica import Replica
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.member.snapshots.file import breathe
from dualmode.member.snapshots.pieces import SnapshotPieces
from dualmode.rpc.calls import Kind, Method, ServerStream
from dualmode.rpc.decode import decode
from dualmode.rpc.grpc import framing
from dualmode.runtime import log
from dualmode.runtime.varints import varint
from dualmode.storage.bbolt.dump import OLDEST_RESTORING_RELEASE
from dualmode.storage.bbolt.writer import MiscountError
from dualmode.storage.mvcc import rows

#: One message of a snapshot stream, as etcd has it.
SNAPSHOT_BLOB_BYTES: Final = 32 * 1024

_log = log.get("snapshot")
_SERVICE: Final = "etcdserverpb.Maintenance"


class SnapshotService:
    """`etcdserverpb.Maintenance/Snapshot` of one member."""

    def __init__(
        self,
        replica: Replica,
        run_blocking: RunBlocking,
        uncounted_pages: int = 0,
        observe_seconds: Callable[[float], None] = lambda seconds: None,
    ) -> None:
        """`observe_seconds` hears how long each snapshot took."""
        self._observe_seconds = observe_seconds
        self._replica = replica
        self._run_blocking = run_blocking
        #: Pages that the store had and did not count when a snapshot failed for it; the next one has room for them.
        self._uncounted_pages = uncounted_pages
        #: Whose turn it is to make a piece: several threads at Python's work would leave the loop little of it.
        self._turn = trio.Lock()

    def methods(self) -> list[Method]:
        """What the method table takes."""
        pb = etcdserverpb
        return [
            Method(_SERVICE, "Snapshot", Kind.SERVER_STREAM, pb.SnapshotRequest, pb.SnapshotResponse, self.snapshot)
        ]

    async def snapshot(self, stream: ServerStream) -> None:
        """Blobs of 32 KiB, then one of 32 bytes: the SHA-256 of all before it.

        Raises UNKNOWN when the store cannot be read.
        """
        decode(etcdserverpb.SnapshotRequest, await stream.receive() or b"")
        began = time.monotonic()
        conf_state = encode_conf_state(self._replica.conf_state)
        view = self._replica.store.backend.view(rows.RECORDS)
        try:
            pieces = await self._in_turn(
                SnapshotPieces, view, conf_state, OLDEST_RESTORING_RELEASE, breathe, self._uncounted_pages
            )
            _log.info("sending database snapshot to client", total_bytes=pieces.size_bytes)
            await self._send(stream, pieces)
        except StorageError as error:
            if isinstance(error, MiscountError):
                self._uncounted_pages += error.pages
            _log.error("cannot create a snapshot for a client", error=str(error))
            raise RpcError(Code.UNKNOWN, f"snapshot: {error}") from error
        finally:
            view.close()
        took_seconds = time.monotonic() - began
        self._observe_seconds(took_seconds)
        _log.info(
            "successfully sent database snapshot to client",
            total_bytes=pieces.size_bytes,
            took=f"{took_seconds:.3f}s",
        )

    async def _in_turn(self, function: Callable[..., Any], *arguments: Any) -> Any:
        async with self._turn:
            return await self._run_blocking(function, *arguments)

    async def _send(self, stream: ServerStream, pieces: SnapshotPieces) -> None:
        """What is queued leaves while the next piece is made."""
        version = self._replica.applier.membership.storage_version or ""
        encoded_version = etcdserverpb.SnapshotResponse(version=version).SerializeToString()
        while pieces.left_bytes:
            data, count = await self._in_turn(_next_frames, pieces, encoded_version)
            await stream.wait_for_room()
            stream.send_frames(data, count)
        answer = etcdserverpb.SnapshotResponse(blob=pieces.digest(), version=version)
        await stream.send(answer.SerializeToString())


def _next_frames(pieces: SnapshotPieces, version: bytes) -> tuple[bytes, int]:
    """Messages with the blobs of the next piece, framed, and how many they are."""
    left_bytes = pieces.left_bytes
    piece = memoryview(pieces.take())
    parts: list[bytes | memoryview] = []
    for start in range(0, len(piece), SNAPSHOT_BLOB_BYTES):
        blob = piece[start : start + SNAPSHOT_BLOB_BYTES]
        left_bytes -= len(blob)
        head = (b"\x10" + varint(left_bytes) if left_bytes else b"") + b"\x1a" + varint(len(blob))
        parts += (framing.prefix(len(head) + len(blob) + len(version)), head, blob, version)
    return b"".join(parts), len(parts) // 4
