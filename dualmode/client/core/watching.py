"""Watches that survive the loss of a member by resuming, at any endpoint, after the last revision they received.

A watch neither misses nor repeats an event. If it cannot resume, because the history was compacted or rolled back or
because the server refuses it, it raises.
"""

from __future__ import annotations

import math
import weakref
from abc import abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import groupby
from time import monotonic
from typing import Any, Final, NamedTuple

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import REQUIRE_LEADER, Cluster, retry_backoff
from dualmode.client.core.link import CallStream
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.namespaces import strip_prefix, with_prefix
from dualmode.client.core.progress import early_progress_version, refusal
from dualmode.client.core.shared_reading import Item, SharedReading, raised_while_waiting
from dualmode.client.status import CallError, CompactedError, RollbackError
from dualmode.client.transactions import previous_of
from dualmode.client.values import Event, KeyValue, Revision
from dualmode.errors import Code

_WATCH: Final = "/etcdserverpb.Watch/Watch"
_DELETE: Final = 1
#: The least time for a call that resuming needs, such as a login. A caller that polls would otherwise never finish one.
_SHORTEST_CALL_SECONDS: Final = 1.0
#: etcd ignores a progress request while the watch is behind, so it is repeated at this interval.
_PROGRESS_RETRY_SECONDS: Final = 0.2
#: A reader that is already waiting notices within this time that another thread or task has asked for progress.
_PROGRESS_POLL_SECONDS: Final = 1.0
#: etcd's grpc-proxy ignores progress requests, which shows as this much silence from a watch that is up to date.
IGNORED_SECONDS: Final = 2.0
#: The silence after which a wait for progress fails, whatever the server does with the requests.
_MAX_SILENCE_SECONDS: Final = 120.0
#: How often a watch is opened at most to find a member whose version can be checked.
_MAX_UNCHECKED_STREAMS: Final = 3


class _Feed(SharedReading[Item]):
    """The items of one watch. Any number of tasks or threads may read them."""

    def __init__(self, cluster: Cluster, key: bytes, range_end: bytes, from_revision: int, **fields: Any) -> None:
        super().__init__(cluster)
        self._responses = Responses(cluster, key, range_end, from_revision, **fields)
        self.begin = self._responses.begin
        self.close = self._responses.close

    @abstractmethod
    def _items(self, events: list[Event]) -> list[Item]:
        """Return the items for the events of one response."""

    def _progress_items(self, revision: int) -> list[Item]:
        """Return the items for a notification that the watch has reached `revision` without further events."""
        return []

    async def request_progress(self) -> int:
        """Raise ValueError, because this feed would not yield the progress."""
        raise ValueError("request_progress needs a watch that was created with progress=True")

    async def _read(self, deadline: float | None) -> bool:
        undelivered_revision = self._responses.next_revision
        try:
            response = await self._responses.next(deadline)
            if response is None:
                return False
            if response.events:
                self.waiting.extend(self._items([event_of(one) for one in response.events]))
            elif isinstance(response, _Reached):
                self.waiting.extend(self._progress_items(response.revision))
            elif self._responses.next_revision > undelivered_revision:
                self.waiting.extend(self._progress_items(self._responses.next_revision - 1))
            return True
        except BaseException as error:
            if not raised_while_waiting(error, deadline) and not self.waiting:
                self._responses.rewind(undelivered_revision)
            raise


class Feed(_Feed[Event]):
    """The events of one watch, one at a time."""

    def _items(self, events: list[Event]) -> list[Event]:
        return events


class RevisionFeed(_Feed[Revision]):
    """The events of one watch, a revision at a time."""

    def _items(self, events: list[Event]) -> list[Revision]:
        # A server splits a revision over several responses only for a watch that asks for fragments.
        return [Revision(revision, tuple(same)) for revision, same in groupby(events, lambda event: event.revision)]


class ProgressFeed(RevisionFeed):
    """A RevisionFeed that also yields a revision without events when the watch has passed it."""

    def __init__(self, cluster: Cluster, key: bytes, range_end: bytes, from_revision: int, **fields: Any) -> None:
        super().__init__(cluster, key, range_end, from_revision, **fields)
        self._responses.poll_seconds = _PROGRESS_POLL_SECONDS

    def _progress_items(self, revision: int) -> list[Revision]:
        return [Revision(revision, ())]

    async def request_progress(self) -> int:
        """Return the cluster's revision, and yield one without events once the watch has reached it."""
        return await self._responses.await_current_revision()


class _Reached(NamedTuple):
    """Takes the place of a response when a watch has delivered everything up to an awaited revision."""

    revision: int
    events: tuple[()] = ()


class Responses:
    """The WatchResponse messages of one watch that carry events or report progress."""

    _stream: CallStream | None = None
    #: The longest wait for a message, after which the awaited revisions are checked again.
    poll_seconds = math.inf
    #: Asked after each reconnection whether the cluster, at a revision, is as the watch's owner has seen it.
    has_history: Callable[[int], Awaitable[bool]] | None = None

    def __init__(
        self, cluster: Cluster, key: bytes, range_end: bytes, from_revision: int, seen_revision: int = 0, **fields: Any
    ) -> None:
        """`seen_revision` is a revision that the cluster is known to have reached. `fields` go into the request."""
        self._cluster = cluster
        self._key = key
        self._range_end = range_end
        self._fields = fields
        #: The first revision not yet received, or 0 until the server has said where the watch starts.
        self.next_revision = from_revision
        self._seen_revision = seen_revision
        self._cluster_id = 0
        #: The deadline for the server to confirm the stream, or 0 once it has.
        self._confirm_by = 0.0
        #: Whether a restore must be ruled out, as when the member has reported an older revision than was seen before.
        self._needs_check = False
        self._rollback: RollbackError | None = None
        #: The revisions that `await_current_revision` has returned, until the watch has reached them.
        self._awaited: deque[int] = deque()
        #: The member that has confirmed the stream, or 0 if a proxy does not name it.
        self._member_id = 0
        #: The latest stream whose member is known to report progress only after the events.
        self._checked_stream: CallStream | None = None
        self._unchecked_streams = 0
        #: The latest stream that was asked for progress, and when to ask again.
        self._asked_stream: CallStream | None = None
        self._ask_at = 0.0
        #: For how long readers have waited for an awaited revision since the last response.
        self._silent_seconds = 0.0
        #: Whether the stream's server ignores progress requests, or None until it has been probed.
        self._ignores_progress: bool | None = None
        self._retry_at = 0.0
        self._backoff = retry_backoff()
        self._failures = 0
        self._last_error: CallError | None = None
        self._has_renewed_token = self._is_closed = False
        _WATCHES.add(weakref.ref(self, _WATCHES.discard))

    def __del__(self) -> None:
        """Cancel the stream of a watch that the program abandoned, for example with `break`."""
        self._drop_stream()

    @property
    def is_connected(self) -> bool:
        """Whether a member has confirmed the current stream."""
        return self._stream is not None and not self._confirm_by and not self._needs_check

    def follows(self, url: str) -> bool:
        """Return whether the watch is open and `url` is one of its endpoints."""
        is_open = not (self._is_closed or self._cluster.link.is_closed) and self._rollback is None
        return is_open and any(str(server.url) == url for server in self._cluster.servers)

    async def begin(self) -> None:
        """Wait until a member confirms the watch. Raises CallError, at the latest after the client's timeout."""
        deadline = monotonic() + self._cluster.timeout
        try:
            while not self._is_closed and not self.is_connected:
                if (remaining_seconds := deadline - monotonic()) <= 0:
                    error = self._not_confirmed()
                    raise self._last_error or error
                await self._step(remaining_seconds)
            if self._cluster.link.is_closed and self._last_error is not None:
                raise self._last_error
        except BaseException:
            self.close()  # the caller gets no watch that it could close
            raise

    async def next(self, deadline: float | None = None) -> Any:
        """Return the next response, or None once the watch is closed.

        Raises TimeoutError at `deadline`, a `time.monotonic` value; the next call continues where this one stopped.
        Raises CallError if the watch cannot continue.
        """
        while not self._is_closed:
            remaining_seconds = math.inf if deadline is None else deadline - monotonic()
            if remaining_seconds <= 0:
                raise TimeoutError("no event arrived in time")
            if (response := await self._step(remaining_seconds)) is not None:
                return response
        return None

    def rewind(self, revision: int) -> None:
        """Deliver everything from `revision` on again."""
        self._drop_stream()
        self.next_revision = revision or self.next_revision

    async def request_progress(self) -> None:
        """Ask the server for a progress notification."""
        if (stream := self._stream) is not None:
            self._asked_stream = stream
            stream.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString())

    async def early_progress_version(self, timeout: float) -> str | None:
        """Return the version of the watch's member if it may report progress ahead of events, and otherwise "".

        Returns None if that is unknown. Raises CallError.
        """
        stream, member_id = self._stream, self._member_id
        if stream is None or self._confirm_by or stream.server is not self._cluster.servers[0]:
            return None
        version = await early_progress_version(self._cluster, member_id, timeout)
        if stream.server is not self._cluster.servers[0]:
            return None
        if version == "":
            self._checked_stream = stream
        return version

    @property
    def is_checked(self) -> bool:
        """Whether the watch's member is known to report progress only after the events."""
        return self._stream is not None and self._stream is self._checked_stream

    async def ignores_progress(self, revision: int, silent_seconds: float) -> bool:
        """Return whether progress requests are known to be ignored, after `silent_seconds` without a response to them.

        The server may only be busy with a long history. So it is probed once with a second watch, which starts at the
        recent `revision`. Raises CallError, also if the silence has lasted too long.
        """
        if silent_seconds > _MAX_SILENCE_SECONDS:
            cause = f"the server sent neither events nor progress for {_MAX_SILENCE_SECONDS:g} s"
            raise CallError(Code.DEADLINE_EXCEEDED, cause)
        if self._ignores_progress is None and silent_seconds > IGNORED_SECONDS:
            self._ignores_progress = not await self._responds_to_probe(revision)
        return bool(self._ignores_progress)

    async def _responds_to_probe(self, revision: int) -> bool:
        probe = Responses(self._cluster, self._key, b"", revision)
        try:
            await probe.begin()
            deadline = monotonic() + IGNORED_SECONDS
            while monotonic() < deadline:
                await probe.request_progress()
                with suppress(TimeoutError):
                    response = await probe.next(monotonic() + _PROGRESS_RETRY_SECONDS)
                    if response is None or not response.events:
                        return True
            return False
        finally:
            probe.close()

    async def await_current_revision(self) -> int:
        """Return the cluster's revision, and make `next` report when the watch has reached it. Raises CallError."""
        # If the version is unknown, the reader tries again, because only it may open another stream.
        if not self.is_checked and (version := await self.early_progress_version(self._cluster.timeout)):
            raise refusal(version)
        revision = await self._cluster_revision(self._cluster.timeout)
        self._awaited.append(revision)
        return revision

    def close(self) -> None:
        """Stop the watch. Any thread or task may call this."""
        self._is_closed = True
        if (stream := self._stream) is not None:
            stream.cancel()

    def _drop_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()

    async def _step(self, timeout: float) -> Any:
        """Take one step towards the next response, and return it if it has arrived."""
        if self._rollback is not None:
            raise self._rollback.with_traceback(None)
        stream = self._stream
        try:
            if stream is None:
                await self._open(timeout)
            elif self._needs_check:
                await self._check_for_rollback(timeout)
            elif self._awaited and not self._confirm_by:
                return await self._approach_awaited(stream, timeout)
            else:
                return await self._receive(stream, min(timeout, self.poll_seconds))
        except CallError as error:
            self._recover(error, stream)
        return None

    async def _approach_awaited(self, stream: CallStream, timeout: float) -> Any:
        # This needs no response, and a member sends none to a watch that starts after its revision.
        if self.next_revision > self._awaited[0]:
            return _Reached(min(self.next_revision - 1, max(self._awaited.popleft(), self._seen_revision)))
        if not self.is_checked:
            return await self._check_member(timeout)
        if monotonic() >= self._ask_at:
            self._ask_at = monotonic() + _PROGRESS_RETRY_SECONDS
            await self.request_progress()
        began = monotonic()
        response = await self._receive(stream, min(timeout, _PROGRESS_RETRY_SECONDS))
        self._silent_seconds = self._silent_seconds + monotonic() - began if response is None else 0.0
        if response is None and await self.ignores_progress(self._awaited[0], self._silent_seconds):
            # Comparing the keys instead would skip those that were created and deleted again.
            raise CallError(
                Code.UNIMPLEMENTED,
                "cannot tell whether the watch has caught up: this endpoint ignores progress requests, as etcd's "
                "grpc-proxy does; connect to a member or to `dualmode proxy`, or wait for the periodic notification",
            )
        return response

    async def _check_member(self, timeout: float) -> None:
        """Check the version of the watch's member, or else move the watch to the endpoint that gets the other calls."""
        version = await self.early_progress_version(self._call_seconds(timeout))
        self._unchecked_streams = self._unchecked_streams + 1 if version is None else 0
        if version or self._unchecked_streams >= _MAX_UNCHECKED_STREAMS:
            raise refusal(version)
        if version is None:
            self._drop_stream()

    def _call_seconds(self, timeout: float) -> float:
        return min(max(timeout, _SHORTEST_CALL_SECONDS), self._cluster.timeout)

    async def _open(self, timeout: float) -> None:
        cluster = self._cluster
        if (delay_seconds := self._retry_at - monotonic()) > 0 and not cluster.link.is_closed:
            await cluster.link.pause(min(delay_seconds, timeout))
            return
        create = pb.WatchCreateRequest(
            key=self._key,
            range_end=self._range_end,
            start_revision=self.next_revision,
            progress_notify=True,
            **self._fields,
        )
        if cluster.namespace:
            create = with_prefix(create, cluster.namespace)
        login_seconds = self._call_seconds(timeout)
        stream = await cluster.stream(_WATCH, REQUIRE_LEADER, login_seconds=login_seconds, failures=self._failures)
        self._confirm_by, self._needs_check = monotonic() + cluster.timeout, False
        self._ignores_progress = None
        self._stream = stream
        stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        if self._is_closed:
            stream.cancel()

    async def _receive(self, stream: CallStream, timeout: float) -> Any:
        if self._confirm_by:
            timeout = min(timeout, self._confirm_by - monotonic())
        try:
            message = await stream.receive(max(timeout, 0.0))
        except TimeoutError:
            if self._confirm_by and monotonic() >= self._confirm_by:
                raise self._not_confirmed() from None
            return None
        if message is None:
            raise CallError(Code.UNAVAILABLE, "the server ended the watch")
        response = pb.WatchResponse.FromString(message)
        if response.canceled:
            error = _cancellation(response)
            error.response = response
            raise error
        header = response.header
        if response.created:
            self._on_created(header)
            return None
        if not response.events and stream is self._asked_stream and header.member_id != self._member_id:
            self._drop_stream()  # A proxy has moved the watch, perhaps to a member that responds ahead of its events.
            return None
        self._seen_revision = max(self._seen_revision, header.revision)
        self._cluster.note_revision(header.revision)
        if self._cluster.namespace:
            strip_prefix(response, self._cluster.namespace)
        if response.events:
            self.next_revision = response.events[-1].kv.mod_revision + 1
        else:  # a progress notification: every event up to its revision has been sent
            self.next_revision = max(self.next_revision, header.revision + 1)
        return response

    def _not_confirmed(self) -> CallError:
        """Return the error of a watch that no member has confirmed in time, and doubt the token of its stream."""
        if (stream := self._stream) is not None:
            self._cluster.doubt_token(stream.metadata)
        return CallError(Code.UNAVAILABLE, "no member confirmed the watch in time")

    def _on_created(self, header: pb.ResponseHeader) -> None:
        if self._cluster_id and header.cluster_id not in (0, self._cluster_id):
            self._rollback = RollbackError(header.revision)
            raise self._rollback
        self._needs_check = header.revision < self._seen_revision or bool(self._cluster_id and self.has_history)
        self._cluster_id, self._member_id = self._cluster_id or header.cluster_id, header.member_id
        self._seen_revision = max(self._seen_revision, header.revision)
        self.next_revision = self.next_revision or header.revision + 1
        self._confirm_by, self._failures, self._last_error, self._has_renewed_token = 0.0, 0, None, False
        self._backoff.reset()

    async def _cluster_revision(self, timeout: float) -> int:
        """Return the revision of a linearizable read."""
        return (await self._cluster.read(pb.RangeRequest(key=self._key, count_only=True), timeout)).header.revision

    async def _check_for_rollback(self, timeout: float) -> None:
        """Tell a lagging member from a restored cluster with a linearizable read."""
        revision = await self._cluster_revision(self._call_seconds(timeout))
        if revision < self._seen_revision or not await self._owner_confirms():
            self._rollback = RollbackError(revision)
            raise self._rollback
        self._needs_check = False

    async def _owner_confirms(self) -> bool:
        """Return the result of `has_history`. If a member refuses its reads, the owner must read the keys again."""
        try:
            return self.has_history is None or await self.has_history(self.next_revision - 1)
        except CallError as error:
            if self._cluster.is_transient(error):
                raise
            return False

    def _recover(self, error: CallError, stream: CallStream | None) -> None:
        """Schedule another attempt, or raise `error` if no other member would respond differently."""
        cluster = self._cluster
        self._drop_stream()
        self._last_error = error
        if self._is_closed or cluster.link.is_closed:
            self._is_closed = True
            return
        if error.retry_after_seconds is not None and error.retry_after_seconds < cluster.timeout:
            self._retry_at = monotonic() + error.retry_after_seconds
            return
        if stream is not None and error.code == Code.PERMISSION_DENIED and not self._has_renewed_token:
            # Older etcd versions report an expired token this way.
            self._has_renewed_token = True
            if cluster.forget_token(stream.metadata):
                return
        if self._silent_seconds > _MAX_SILENCE_SECONDS or not cluster.is_transient(error):
            self._awaited.clear()  # A program that continues to read must not fail again for the same request.
            self._unchecked_streams, self._silent_seconds = 0, 0.0
            raise error
        LOGGER.info("a watch was interrupted and will resume at revision %d: %s", self.next_revision, error)
        if stream is not None:
            cluster.note_failure(stream.server, stream.metadata, error)
        self._failures += 1
        self._retry_at = monotonic() + self._backoff.next_delay_seconds()


#: Every watch of this process. Unlike a WeakSet, a set can be copied while other threads add to it.
_WATCHES: Final[set[weakref.ref[Responses]]] = set()


def is_watching(url: str) -> bool:
    """Return whether this process has an open watch, connected or not, with the endpoint `url`."""
    return any((watch := reference()) is not None and watch.follows(url) for reference in _WATCHES.copy())


def event_of(message: Any) -> Event:
    """Convert an `mvccpb.Event`."""
    return Event(message.type == _DELETE, KeyValue.of(message.kv), previous_of(message))


def _cancellation(response: pb.WatchResponse) -> CallError:
    """Return the error for a watch that the server cancelled."""
    if response.compact_revision:
        return CompactedError(response.compact_revision)
    reason = response.cancel_reason
    if not reason or errors.known_error(reason) is errors.NO_LEADER:
        return CallError(Code.UNAVAILABLE, reason or "the server cancelled the watch")
    code = next((code for code, name in errors.CODE_NAMES.items() if f"code = {name} " in reason), Code.UNKNOWN)
    return CallError(code, reason.rpartition("desc = ")[2])
