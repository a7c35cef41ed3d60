"""Does: a watch that goes on when its member is lost: at another one, from the revision behind the last that was seen.

So no event is missed and none comes twice. It ends by an error only where the history itself is gone (`CompactedError`)
or the server refuses.
"""

from __future__ import annotations

import time
from typing import Any, Final

from dualmode import errors, limits
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import Server, Stream
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.shared_reading import SharedReading, came_while_waiting
from dualmode.client.status import CallError, CompactedError
from dualmode.client.transactions import previous_of
from dualmode.client.values import Event, KeyValue
from dualmode.errors import Code

_WATCH: Final = "/etcdserverpb.Watch/Watch"
#: A member that has lost its leader ends the watch rather than being silent.
_WITH_LEADER: Final = (("hasleader", "true"),)
_DELETE: Final = 1
#: A connection is given so long at least: who looks every few milliseconds would never have one.
_CONNECTING_SECONDS: Final = 1.0
#: How a lost member looks; all else is the server's word.
_LOST: Final = frozenset({Code.UNAVAILABLE, Code.INTERNAL, Code.CANCELLED, Code.UNAUTHENTICATED})


class Feed(SharedReading[Event]):
    """The events of one watch. Any number of tasks or threads may ask for the next one."""

    def __init__(self, cluster: Cluster, key: bytes, range_end: bytes, from_revision: int, **fields: Any) -> None:
        super().__init__(cluster)
        self._responses = Responses(cluster, key, range_end, from_revision, **fields)
        self.begin = self._responses.begin
        self.close = self._responses.close

    async def _read(self, deadline: float | None) -> bool:
        told_before = self._responses.next_revision
        try:
            response = await self._responses.next(deadline)
            if response is None:
                return False
            self.waiting.extend([_event(one) for one in response.events])
            return True
        except BaseException as error:
            if not came_while_waiting(error, deadline) and not self.waiting:
                self._responses.go_back(told_before)
            raise


class Responses:
    """The same as it comes: each WatchResponse that has events, or says how far the server is."""

    def __init__(self, cluster: Cluster, key: bytes, range_end: bytes, from_revision: int, **fields: Any) -> None:
        self._cluster = cluster
        self._key = key
        self._range_end = range_end
        self._fields = fields
        #: The first revision that has not been seen; 0 before the server has said where the watch begins.
        self.next_revision = from_revision
        self._stream: Stream | None = None
        self._server: Server | None = None
        #: Until when the server has to confirm the watch; 0 once it has.
        self._confirm_by = 0.0
        #: No endpoint is asked again before.
        self._ask_at = 0.0
        self._pause_seconds = limits.CLIENT_RETRY_SECONDS
        self._is_closed = False

    def __del__(self) -> None:
        """Of a watch that a program has left with `break`: the server would go on telling."""
        stream: Stream | None = getattr(self, "_stream", None)
        if stream is not None:
            stream.forget()

    async def next(self, deadline: float | None = None) -> Any:
        """None once the watch is closed. Raises TimeoutError at the deadline, a time of `time.monotonic`,
        CompactedError, CallError. What it has begun for who has little time is there for the next who asks."""
        while not self._is_closed:
            left = None if deadline is None else deadline - time.monotonic()
            if left is not None and left <= 0:
                raise TimeoutError("nothing has come in time")
            try:
                response = await self._advance(left)
                if response is not None:
                    return response
            except CallError as error:
                if self._cluster.link.is_closed:
                    self.close()
                else:
                    await self._go_on(error)
        return None

    def go_back(self, revision: int) -> None:
        """Tells again what came from `revision` on."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()
        self.next_revision = revision or self.next_revision

    async def ask_progress(self) -> None:
        """The server says at once how far it is."""
        if self._stream is not None:
            await self._stream.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString())

    async def begin(self) -> None:
        """Until a server has confirmed the watch: all that happens from now on will be told. Each endpoint is tried."""
        tries = 0
        try:
            while not self._is_closed and (self._stream is None or self._confirm_by):
                try:
                    await self._advance(None)
                except CallError as error:
                    tries += 1
                    if tries > self._cluster.size * 2 or self._cluster.link.is_closed:
                        raise
                    await self._go_on(error)
        except BaseException:
            self.close()  # nobody will: the block that it is for does not begin
            raise

    def close(self) -> None:
        """Ends the watch; from any task or thread."""
        self._is_closed = True
        if self._stream is not None:
            self._stream.cancel()

    async def _advance(self, timeout: float | None) -> Any:
        """One step: the next response; None where that was to ask for the watch, to wait, or to hear that it has begun.
        Raises CallError."""
        if self._stream is None:
            await self._ask(timeout)
            return None
        wait_seconds = timeout
        if self._confirm_by:
            left = max(0.0, self._confirm_by - time.monotonic())
            wait_seconds = left if timeout is None else min(left, timeout)
        try:
            message = await self._stream.receive(wait_seconds)
        except TimeoutError:
            if self._confirm_by and time.monotonic() >= self._confirm_by:
                raise CallError(Code.UNAVAILABLE, "the watch was not confirmed in time") from None
            return None
        response = self._take(message)
        return None if response.created else response

    async def _ask(self, timeout: float | None) -> None:
        """Once the pause after a failure is over."""
        pause_seconds = self._ask_at - time.monotonic()
        if pause_seconds > 0:
            await self._cluster.link.pause(pause_seconds if timeout is None else min(pause_seconds, timeout))
        if not self._is_closed and (timeout is None or pause_seconds < timeout):
            await self._open(self._cluster.timeout if timeout is None else max(timeout, _CONNECTING_SECONDS))

    async def _open(self, timeout: float) -> None:
        call_seconds = self._cluster.timeout
        stream, self._server = await self._cluster.stream(_WATCH, _WITH_LEADER, min(timeout, call_seconds))
        self._stream = stream
        self._confirm_by = time.monotonic() + call_seconds
        create = pb.WatchCreateRequest(
            key=self._key,
            range_end=self._range_end,
            start_revision=self.next_revision,
            progress_notify=True,
            **self._fields,
        )
        await stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        if self._is_closed:
            stream.cancel()

    async def _go_on(self, error: CallError) -> None:
        """Lets the next step ask anew, later. Raises what no other member would answer differently."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()
        if self._is_closed:
            return
        wait_seconds = error.retry_after_seconds
        if wait_seconds is not None and wait_seconds < self._cluster.timeout:
            self._ask_at = time.monotonic() + wait_seconds
            return
        if isinstance(error, CompactedError) or error.code not in _LOST:
            raise error
        LOGGER.info("a watch was lost, it goes on at revision %d: %s", self.next_revision, error)
        if self._server is not None:
            await self._cluster.lost(self._server, error)
            self._server = None
        self._ask_at = time.monotonic() + self._pause_seconds
        self._pause_seconds = min(self._pause_seconds * 2, limits.CLIENT_LONGEST_RETRY_SECONDS)

    def _take(self, message: bytes | None) -> Any:
        """One WatchResponse; None is the end of the stream."""
        if message is None:
            raise CallError(Code.UNAVAILABLE, "the server ended the watch")
        response = pb.WatchResponse.FromString(message)
        if response.canceled:
            error = _cancelled(response)
            error.response = response
            raise error
        self._pause_seconds = limits.CLIENT_RETRY_SECONDS
        self._confirm_by = 0.0
        if response.created:
            self.next_revision = self.next_revision or response.header.revision + 1
        elif response.events:
            self.next_revision = response.events[-1].kv.mod_revision + 1
        else:  # a report of progress: all up to there has been told
            self.next_revision = max(self.next_revision, response.header.revision + 1)
        return response


def _event(message: Any) -> Event:
    return Event(message.type == _DELETE, KeyValue.of(message.kv), previous_of(message))


def _cancelled(response: Any) -> CallError:
    if response.compact_revision:
        return CompactedError(response.compact_revision)
    reason = response.cancel_reason
    if not reason or errors.NO_LEADER.message in reason:
        return CallError(Code.UNAVAILABLE, reason or "the server cancelled the watch")
    code = next((code for code, name in errors.CODE_NAMES.items() if f"code = {name} " in reason), Code.UNKNOWN)
    return CallError(code, reason.rpartition("desc = ")[2])
