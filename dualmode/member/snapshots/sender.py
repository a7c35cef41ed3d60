"""Create the snapshots that Raft requests for lagging followers, and pass them to the transport.

Raft only names the peer. The snapshot shows the store, and its applied index, at the moment the file is started. The
log after that index is retained until the follower has caught up.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import IO

from dualmode import limits
from dualmode.errors import RpcError, StorageError
from dualmode.member.directory import term_starts
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.replica.replica import Replica
from dualmode.member.replica.wanted_snapshots import WantedSnapshots
from dualmode.member.snapshots import v2_store
from dualmode.member.snapshots.file import SnapshotFiles
from dualmode.peer.interface import SnapshotSource
from dualmode.raft import ConfState, Message, Snapshot, SnapshotMetadata, StateType
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.runtime import conditions, log
from dualmode.runtime.conditions import Problem
from dualmode.runtime.waking import WakeUp

_log = log.get("snapshot")


class FileSource:
    """A `peer.interface.SnapshotSource` that reads a file in chunks."""

    def __init__(self, file: IO[bytes], release: Callable[[], None], run_blocking: RunBlocking) -> None:
        """`release` is called when the file is no longer needed."""
        self._file = file
        self._release = release
        self._run_blocking = run_blocking

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the file's contents. Can be called only once."""
        while chunk := await self._run_blocking(self._file.read, limits.SNAPSHOT_READ_BYTES):
            yield chunk

    def close(self) -> None:
        self._release()


class SnapshotSender:
    """The sender of a member's snapshots. `wake` signals that one is wanted, and `send` is the transport's method."""

    def __init__(
        self,
        replica: Replica,
        wanted: WantedSnapshots,
        wake: WakeUp,
        files: SnapshotFiles,
        run_blocking: RunBlocking,
        send: Callable[[Message, SnapshotSource], None],
    ) -> None:
        self._replica = replica
        self._wanted = wanted
        self._wake = wake
        self._files = files
        self._run_blocking = run_blocking
        self._send = send
        #: The owners of the files that are no longer needed.
        self._released: list[ExitStack] = []
        self._has_stopped = False

    async def run(self) -> None:
        """Send the wanted snapshots one at a time, until cancelled."""
        try:
            while True:
                await self._wake.wait()
                while self._released or self._wanted.messages:
                    await (self._close_next() if self._released else self._make_next())
        finally:
            self._has_stopped = True
            while self._released:
                self._released.pop().close()

    def _release(self, stack: ExitStack) -> None:
        if self._has_stopped:
            stack.close()
        else:
            self._released.append(stack)
            self._wake.set()

    async def _close_next(self) -> None:
        """Close a released file in a thread, because deleting it takes about half a second per gigabyte."""
        with suppress(OSError):  # The rest of its buffer may not fit on the disk.
            await self._run_blocking(self._released[0].close)
        del self._released[0]

    async def _make_next(self) -> None:
        peer = next(iter(self._wanted.messages))
        message = self._wanted.messages[peer]
        stack = ExitStack()
        try:
            if self._replica.node.state is StateType.LEADER:
                await self._make(peer, message, stack)
            else:
                self._replica.peer_messages.report_snapshot(peer, False)
        except StorageError as error:
            self._release(stack)
            _log.error(
                "cannot create a snapshot for a lagging peer; retrying",
                to=f"{peer:x}",
                error=str(error),
            )
            evidence, remedy = (
                f"cannot create one for member {peer:x}: {error}",
                "Check the leader's disk and free space.",
            )
            conditions.recur(Problem.SNAPSHOTS, evidence, remedy, "create", after_seconds=10.0)
            self._replica.peer_messages.report_snapshot(peer, False)
        except BaseException:
            stack.close()
            raise
        finally:
            self._wanted.messages.pop(peer, None)

    async def _make(self, peer: int, message: Message, stack: ExitStack) -> None:
        snapshot = Snapshot()

        def describe() -> ConfState:
            nonlocal snapshot, message
            snapshot = self._describe()
            message = replace(message, context=term_starts.read(self._replica.store))
            self._wanted.begin(peer, snapshot.metadata.index)
            return snapshot.metadata.conf_state

        file, size = await self._files.make(stack, describe, None)
        index = snapshot.metadata.index
        _log.info("sending database snapshot", to=f"{peer:x}", snapshot_index=index, bytes=size)
        source = FileSource(file, lambda: self._release(stack), self._run_blocking)
        self._send(replace(message, snapshot=snapshot), source)
        if self._replica.is_leader and self._replica.store.applied_index == index:
            # An etcd 3.7 that joins by snapshot can hang until the next entry arrives, and an idle cluster sends none.
            with suppress(RpcError):
                self._replica.pending.propose_encoded(b"", 0, None, AwaitableReply())

    def _describe(self) -> Snapshot:
        replica = self._replica
        store, membership = replica.store, replica.applier.membership
        data = v2_store.encode(
            membership.members(), membership.removed, membership.cluster_version, store.applied_index
        )
        return Snapshot(data, SnapshotMetadata(replica.conf_state, store.applied_index, store.applied_term))
