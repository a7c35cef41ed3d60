"""Test doubles for watches: a stream that can be stalled, and a history kept in a list."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from types import SimpleNamespace
from typing import Any

from dualmode.api import etcdserverpb, mvccpb
from dualmode.errors import RpcError
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.watch.encoding import LookBack
from dualmode.member.watch.hub import WatchHub
from dualmode.rpc.grpc.framing import SharedMessage, unframed
from dualmode.rpc.local_calls import LOCAL
from dualmode.storage.mvcc.changes import LargeCommit
from dualmode.storage.mvcc.interval import contains, interval


class FakeStream:
    """A ServerStream that records what is sent. While it is stalled, that counts as unsent."""

    def __init__(self) -> None:
        self.metadata: Any = SimpleNamespace(has_leader=False, is_gateway=False, token=None)
        self.peer: Any = LOCAL
        self.sent: list[bytes] = []
        self.unsent_bytes = 0
        self.peak_unsent_bytes = 0
        self.is_stalled = False
        self.is_open = True
        self.error: RpcError | None = None
        self._parts: list[bytes] = []
        self._left_bytes = 0
        self._on_drained: list[Callable[[], None]] = []
        self._on_disconnect: list[Callable[[], None]] = []

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        self.send_now(message.head + middle + message.tail)
        return False

    def send_frames(self, data: bytes, count: int) -> None:
        messages = list(unframed(data))
        assert len(messages) == count
        for message in messages:
            self.send_now(message)

    def send_part(self, part: bytes, left_bytes: int) -> None:
        assert not self._parts or len(part) + left_bytes == self._left_bytes
        self._parts.append(part)
        self._left_bytes = left_bytes
        self._count_unsent(part)
        if not left_bytes:
            parts, self._parts = self._parts, []
            self.sent.append(b"".join(parts))

    def send_now(self, message: bytes) -> None:
        assert not self._parts, "a message was interrupted"
        self.sent.append(message)
        self._count_unsent(message)

    def _count_unsent(self, message: bytes) -> None:
        if self.is_stalled:
            self.unsent_bytes += len(message)
            self.peak_unsent_bytes = max(self.peak_unsent_bytes, self.unsent_bytes)

    async def send(self, message: bytes) -> None:
        self.send_now(message)

    def respond_immediately(self, handler: Callable[[list[bytes]], int]) -> None:
        """Do nothing: all messages go through `receive`."""

    async def receive(self) -> bytes | None:
        raise NotImplementedError

    def on_drained(self, callback: Callable[[], None]) -> None:
        self._on_drained.append(callback)

    def on_disconnect(self, callback: Callable[[], None]) -> None:
        self._on_disconnect.append(callback)

    def end(self, error: RpcError | None = None) -> None:
        self.error = error

    def drain(self) -> None:
        """Resume reading, and notify the hub that the stream has capacity."""
        self.is_stalled = False
        self.unsent_bytes = 0
        for callback in self._on_drained:
            callback()

    def disconnect(self) -> None:
        self.is_open = False
        for callback in self._on_disconnect:
            callback()

    def take_responses(self) -> list[Any]:
        """Return the decoded responses sent since the last call."""
        sent, self.sent = self.sent, []
        return [etcdserverpb.WatchResponse.FromString(message) for message in sent]


class FakeChange:
    def __init__(self, key: bytes, kv: bytes, is_delete: bool, previous: bytes | None) -> None:
        self.key, self.kv, self.is_delete, self.previous = key, kv, is_delete, previous


class FakeCommit:
    def __init__(self, revision: int, changes: list[FakeChange]) -> None:
        self.revision, self.changes = revision, changes


class FakeHistory:
    """All commits since revision 2, and the resulting state."""

    def __init__(self) -> None:
        self.revision = 1
        self.compacted = -1
        self.commits: list[FakeCommit] = []
        self._state: dict[bytes, bytes] = {}
        self.reads = 0
        self.open_views: set[FakeView] = set()

    def write(self, *operations: tuple[bytes, bytes | None]) -> FakeCommit | None:
        """Put keys, or delete those whose value is None, at one revision. Return None if nothing changed."""
        changes = []
        revision = self.revision + 1
        for key, value in operations:
            previous = self._state.get(key)
            if value is None and previous is None:
                continue
            kv = mvccpb.KeyValue(key=key, mod_revision=revision)
            if value is None:
                del self._state[key]
            else:
                before = mvccpb.KeyValue.FromString(previous or b"")
                kv.create_revision = before.create_revision or revision
                kv.version = before.version + 1
                kv.value = value
                self._state[key] = kv.SerializeToString()
            changes.append(FakeChange(key, kv.SerializeToString(), value is None, previous))
        if not changes:
            return None
        self.revision = revision
        self.commits.append(FakeCommit(revision, changes))
        return self.commits[-1]

    def changes(
        self,
        low_revision: int,
        high_revision: int,
        key: bytes,
        range_end: bytes,
        most_changes: int = sys.maxsize,
        most_bytes: int = sys.maxsize,
    ) -> Iterator[FakeCommit | LargeCommit]:
        assert low_revision >= self.compacted, "the store cannot read compacted revisions"
        low, high = interval(key, range_end)
        for commit in self.commits[max(0, low_revision - 2) : max(0, high_revision - 1)]:
            self.reads += 1
            found = [
                FakeChange(change.key, change.kv, change.is_delete, None)
                for change in commit.changes
                if contains(low, high, change.key)
            ]
            if len(found) > most_changes or sum(len(change.kv) for change in found) > most_bytes:
                yield LargeCommit(commit.revision)
                return
            if found:
                yield FakeCommit(commit.revision, found)

    def revision_view(self, revision: int) -> FakeView:
        assert revision >= self.compacted, "the store cannot read compacted revisions"
        return FakeView(self, revision)

    def previous_records(self) -> AbstractContextManager[LookBack]:
        return nullcontext(self._record_before)

    def _record_before(self, key: bytes, revision: int) -> bytes | None:
        return None if revision <= self.compacted else self.uncompacted_before(key, revision)

    def uncompacted_before(self, key: bytes, revision: int) -> bytes | None:
        found = None
        for commit in self.commits[: revision - 2]:
            for change in commit.changes:
                if change.key == key:
                    found = None if change.is_delete else change.kv
        return found


class FakeView:
    def __init__(self, history: FakeHistory, revision: int) -> None:
        self._history = history
        self._changes = history.commits[revision - 2].changes
        self._has_previous = revision > history.compacted
        history.open_views.add(self)

    def changes(self, start: int, count: int, limit_bytes: int) -> list[tuple[int, FakeChange]]:
        assert self in self._history.open_views
        page = enumerate(self._changes[start : start + count], start)
        return [(sub, FakeChange(change.key, change.kv, change.is_delete, None)) for sub, change in page]

    def before(self, key: bytes, revision: int) -> bytes | None:
        return self._history.uncompacted_before(key, revision) if self._has_previous else None

    def close(self) -> None:
        self._history.open_views.remove(self)


class WatchHarness:
    """A hub over a fake history, with a simulated clock."""

    def __init__(self, **options: Any) -> None:
        self.history = FakeHistory()
        headers = ResponseHeaders(0xC0FFEE, 0xBEEF)
        headers.term = 7
        self.progress_seconds = 600.0
        self.hub = WatchHub(self.history, headers.field, interval_seconds=lambda: self.progress_seconds, **options)
        self.wakes = 0
        self.hub.wake = self._wake

    def _wake(self) -> None:
        self.wakes += 1

    def put(self, key: bytes, value: bytes = b"v") -> None:
        self.write((key, value))

    def delete(self, key: bytes) -> None:
        self.write((key, None))

    def write(self, *operations: tuple[bytes, bytes | None]) -> None:
        commit = self.history.write(*operations)
        self.hub.publish([commit] if commit else [])

    def open(self) -> tuple[FakeStream, Any]:
        """Open a stream, and return it with the hub's record of it."""
        client = FakeStream()
        stream = self.hub.open_stream(client)
        client.on_drained(lambda: self.hub.drained(stream))
        return client, stream

    def create(self, stream: Any, now: float = 0.0, **fields: Any) -> None:
        """Create a watcher on `stream` from the fields of a WatchCreateRequest."""
        self.hub.create(stream, etcdserverpb.WatchCreateRequest(**fields), now)

    def catch_up(self) -> int:
        """Run catch-up slices until there is no work left, and return their number."""
        slices = 0
        while self.hub.has_catching_up:
            self.hub.catch_up()
            slices += 1
            assert slices < 100_000, "catch-up does not terminate"
        return slices
