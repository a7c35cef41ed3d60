"""The admission of one connection's request bodies to the memory budget, for all engines.

A body is charged when its first bytes arrive, by the length in its `content-length` or its gRPC prefix. While the
budget has room, that is all: streams start with a window that holds a whole request.

When a body does not fit, it waits, and the connection is *narrowed*: a SETTINGS frame shrinks the window of every
stream to a few hundred bytes (RFC 9113 section 6.9.2). Admitted bodies and small messages get their credit back, so
only the waiting bodies stop. What these have already sent is charged to the `arrivals` pool.

Narrowing leaves a negative window to a stream with data in transit. gRPC's libraries allow for that, but httpx fails
the request. Other clients therefore first use up the connection window that they already have. Nothing is in transit
then, and the engine can stop each stream at exactly zero.

A connection whose waiting bodies block its admitted ones (see `blockage.py`) queues for the overdraft, with which all
its bodies are admitted together.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from dualmode.http.blockage import Action, BlockageDetector
from dualmode.http.heads import RequestHead
from dualmode.runtime.memory_budget import SMALL_REQUEST_BYTES, Account, Claim

#: The connection window of a client that has not sent much yet. TCP's slow start is slower than its first credit.
FIRST_WINDOW_BYTES: Final = 256 * 1024
#: The connection window afterwards, in addition to what admitted bodies lack. It holds a request of the default limit.
_WINDOW_BYTES: Final = 2 * 1024 * 1024
_MAX_WINDOW_BYTES: Final = 8 * 1024 * 1024
#: The window of a stream of small messages, once it has used up its initial one.
_MESSAGES_WINDOW_BYTES: Final = 64 * 1024
#: The first charge for a body that declares no length. It is corrected as the body arrives.
_UNDECLARED_BYTES: Final = 256 * 1024
#: A streamed body is passed on as it arrives, so no more than a window and a copy for retries are held.
_STREAMED_BYTES: Final = 6 * 1024 * 1024
#: A connection is narrowed while its handlers have left more stream messages than this unread.
_BACKLOG_BYTES: Final = 4 * 1024 * 1024
#: The memory that a waiting body takes in addition to its bytes.
_WAITING_BYTES: Final = 512
#: How long an admitted body may keep other connections waiting while it arrives.
SLOW_SECONDS: Final = 0.5
_GRPC_PREFIX_BYTES: Final = 5


class Receiver(Protocol):
    """The engine that an `Intake` steers."""

    def resume_body(self, stream_id: int) -> None:
        """Let the client send the rest of a body that has been admitted."""

    def refuse_stream(self, stream_id: int) -> None:
        """Abort a call for lack of memory, and `release` it."""

    def set_narrow(self, is_narrow: bool) -> None:
        """Shrink or restore the initial window of all streams."""

    def probe(self) -> None:
        """Send a PING, and call `on_probe_acknowledged` when it is acknowledged."""


class IncomingStream(Protocol):
    """The part of an HTTP/2 engine's stream that `Intake.on_frame` and `Intake.on_end` use."""

    stream_id: int
    head: RequestHead | None
    head_sent: bool
    body_limit: int
    content_length: int
    received: int
    unacknowledged: int
    is_charged: bool


def _is_grpc(head: RequestHead) -> bool:
    return (head.get(b"content-type") or b"").startswith(b"application/grpc")


def _declared_bytes(head: RequestHead | None, content_length: int, start: bytes) -> int:
    """Return the length that a request declares for its body or first message, or -1. `start` begins the body."""
    if content_length >= 0 or head is None or len(start) < _GRPC_PREFIX_BYTES:
        return content_length
    if not _is_grpc(head):
        return -1
    return _GRPC_PREFIX_BYTES + int.from_bytes(start[1:_GRPC_PREFIX_BYTES], "big")


class _Body:
    """A request body that is still arriving."""

    __slots__ = ("admitted_at", "arrived_bytes", "claim", "due_bytes", "received_bytes")

    def __init__(self, claim: Claim) -> None:
        self.claim = claim
        self.received_bytes = 0
        #: The first tick at which it was admitted.
        self.admitted_at = math.inf
        #: Its charge to `arrivals` while it waits, and what it lacks once it is admitted.
        self.arrived_bytes = 0
        self.due_bytes = 0


class Intake:
    """The request bodies of one connection. `waits_indefinitely` recognises the paths of calls such as Lock."""

    def __init__(
        self, account: Account, receiver: Receiver, waits_indefinitely: Callable[[bytes], bool] | None = None
    ) -> None:
        self._account = account
        self._receiver: Receiver | None = receiver
        self._waits_indefinitely = waits_indefinitely
        self._bodies: dict[int, _Body] = {}
        #: The bytes that each open stream's handler has not read, and their sum.
        self._backlogs: dict[int, int] = {}
        self._backlog_bytes = 0
        #: The bytes that the admitted bodies lack.
        self.due_bytes = 0
        #: `connection_credit` is worth calling once the connection's window is below this.
        self.low_window_bytes = FIRST_WINDOW_BYTES * 3 // 4
        self._is_narrow = False
        #: Whether narrowing waits until the connection window is used up. Never set together with `_is_narrow`.
        self._is_draining = False
        #: The head of the HTTP/2 request that was charged last, which shows the kind of client.
        self._last_head: RequestHead | None = None
        #: Whether any body has progressed since the last tick.
        self._has_received = False
        self._blockage = BlockageDetector()
        #: Whether bodies are refused instead of waiting, because one that waits would block the admitted ones.
        self._is_refusing = False

    @property
    def is_active(self) -> bool:
        """Whether `tick` should be called as often as possible."""
        return self._is_narrow or self._is_draining or bool(self._bodies)

    def is_waiting(self, stream_id: int) -> bool:
        """Return whether a stream's body waits to be admitted."""
        body = self._bodies.get(stream_id)
        return body is not None and not body.claim.is_granted

    def stream_window(self, stream_id: int, full_bytes: int) -> int:
        """Return the window to which a stream may be refilled, which is 0 while its body waits."""
        body = self._bodies.get(stream_id)
        if body is None:
            return min(full_bytes, _MESSAGES_WINDOW_BYTES)
        return full_bytes if body.claim.is_granted else 0

    def connection_credit(self, left_bytes: int, most_bytes: int) -> int:
        """Return the credit for a connection window of `left_bytes`, or 0 if it is not worth a frame.

        This does not depend on the bodies that wait, so they never use up what the others need.
        """
        if self._is_draining:
            return 0
        window_bytes = min(_WINDOW_BYTES + self.due_bytes, _MAX_WINDOW_BYTES, most_bytes)
        self.low_window_bytes = window_bytes - window_bytes // 8
        return window_bytes - left_bytes if left_bytes < self.low_window_bytes else 0

    def on_read(self, left_bytes: int) -> None:
        """Record that all frames of a read have been handled, and have left a connection window of `left_bytes`."""
        if self._is_draining and not left_bytes:
            self._narrow_now()

    def on_frame(self, stream: IncomingStream, payload: bytes) -> bool:
        """Charge an HTTP/2 stream for a DATA frame that it has counted. Return False if it must be refused."""
        if stream.head_sent:
            size_bytes = stream.unacknowledged + len(payload)
            if size_bytes < SMALL_REQUEST_BYTES:
                return True
            stream.is_charged, self._last_head = True, stream.head
            return self.on_backlog(stream.stream_id, size_bytes)
        length_bytes = stream.content_length
        if stream.received == len(payload):
            length_bytes = _declared_bytes(stream.head, length_bytes, payload)
        if not stream.is_charged and max(length_bytes, stream.received) < SMALL_REQUEST_BYTES:
            return True
        stream.is_charged, self._last_head = True, stream.head
        return self.on_data(stream.stream_id, stream.received, length_bytes, stream.body_limit)

    def on_end(self, stream: IncomingStream) -> bool:
        """Charge an HTTP/2 stream whose request has arrived completely. Return False if it must be refused."""
        head = stream.head
        if head is None or stream.head_sent:
            return True
        stream.is_charged, self._last_head = True, stream.head
        return self.on_complete(stream.stream_id, stream.received, head.path)

    def on_data(self, stream_id: int, received_bytes: int, length_bytes: int, limit_bytes: int) -> bool:
        """Charge an unfinished body that has grown to `received_bytes`. Return False if it must be refused.

        `length_bytes` is negative if the body declares no length, and `limit_bytes` if it is streamed.
        """
        account, body = self._account, self._bodies.get(stream_id)
        most_bytes = limit_bytes if limit_bytes >= 0 else _STREAMED_BYTES
        is_new = body is None
        if body is None:
            size_bytes = min(length_bytes if length_bytes >= received_bytes else _UNDECLARED_BYTES, most_bytes)
            if self._blockage.has_ever_blocked and not account.requests.has_room(size_bytes):
                account.requests.request_overdraft()
            body = self._bodies[stream_id] = _Body(account.requests.claim(size_bytes, partial(self._admit, stream_id)))
        claim = body.claim
        account.requests.moved_bytes += received_bytes - body.received_bytes
        body.received_bytes, self._has_received = received_bytes, True
        if not claim.is_granted:
            self._narrow()
            self._set_arrived(body, received_bytes + _WAITING_BYTES)
            if self._is_refusing or account.arrivals.pool.is_overflowing:
                account.arrivals.pool.refusals += 1
                return False
            return True
        if min(received_bytes, most_bytes) > claim.size_bytes:
            if claim.share.pool.is_overflowing:
                claim.share.pool.refusals += 1
                return False
            claim.resize(min(received_bytes, most_bytes))
        self._set_due(body, max(claim.size_bytes - received_bytes, 1))
        if is_new and self._receiver is not None:
            self._receiver.resume_body(stream_id)
        return True

    def on_complete(self, stream_id: int, size_bytes: int, path: bytes) -> bool:
        """Charge a complete body until `release`. Return False if it must be refused."""
        account, body = self._account, self._bodies.get(stream_id)
        account.requests.moved_bytes += size_bytes - (0 if body is None else body.received_bytes)
        if self._waits_indefinitely is not None and self._waits_indefinitely(path):
            share = account.standing  # Otherwise it could keep out the request that it waits for.
            is_accepted = share.has_room(size_bytes)
        elif (body is not None and body.claim.is_granted) or account.requests.has_room(size_bytes):
            share, is_accepted = account.requests, True
        else:
            share = account.arrivals
            is_accepted = not share.pool.is_overflowing
            self._narrow()
        if is_accepted:
            account.request_claims[stream_id] = share.take(size_bytes)
        else:
            share.pool.refusals += 1
        if body is not None:
            self._has_received = True
            self._remove_body(stream_id)
        return is_accepted

    def on_backlog(self, stream_id: int, size_bytes: int) -> bool:
        """Charge what a handler has not read since its response began. Return False if the stream must be refused."""
        change_bytes = (size_bytes if size_bytes >= SMALL_REQUEST_BYTES else 0) - self._backlogs.get(stream_id, 0)
        if not change_bytes:
            return True
        if not self._account.standing.try_change(change_bytes):
            return False
        self._backlog_bytes += change_bytes
        if size_bytes >= SMALL_REQUEST_BYTES:
            self._backlogs[stream_id] = size_bytes
        else:
            del self._backlogs[stream_id]
        if change_bytes > 0 and self._backlog_bytes > _BACKLOG_BYTES:
            self._narrow()
        return True

    def release(self, stream_id: int) -> None:
        """Refund all charges of a stream, because its response has begun or it has closed."""
        claim = self._account.request_claims.pop(stream_id, None)
        if claim is not None:
            claim.release()
        if stream_id in self._bodies:
            self._remove_body(stream_id)
        if stream_id in self._backlogs:
            self.on_backlog(stream_id, 0)

    def close(self) -> None:
        """Refund everything, because the connection has closed."""
        self._receiver = None
        for stream_id in [*self._waiting(), *self._bodies, *self._account.request_claims, *self._backlogs]:
            self.release(stream_id)

    def on_probe_acknowledged(self, now: float) -> None:
        """Record that the client is running, and has seen all credit that preceded the PING."""
        share = self._account.requests
        is_silent = bool(share.waiting and self.due_bytes) and not self._has_received
        if self._blockage.on_acknowledged(now, is_silent):
            share.request_overdraft()

    def tick(self, now: float) -> bool:
        """Deal with a blocked or stalled client, and end the narrowing. Return whether a body is making progress."""
        receiver, share = self._receiver, self._account.requests
        if receiver is None:
            return False
        has_received, self._has_received = self._has_received, False
        if has_received or not self.due_bytes:
            self._blockage.on_progress()
        if share.waiting and self.due_bytes:
            self._unblock(receiver, now)
        if not share.waiting:
            self._set_slow_bodies_aside(now)
        admitted_bytes = 0
        if self.due_bytes and not (share.waiting and self._blockage.is_blocked):
            admitted_bytes = sum([body.claim.size_bytes for body in self._bodies.values() if body.due_bytes])
        if share.must_yield(admitted_bytes, now):
            self._refuse(receiver, self._waiting())
            self._refuse(receiver, list(self._bodies))
        if not (share.waiting or share.pool.is_full or self._backlog_bytes > _BACKLOG_BYTES):
            self._is_draining = False
            if self._is_narrow:
                self._is_narrow = False
                receiver.set_narrow(False)
        return has_received and bool(self._bodies)

    def _set_slow_bodies_aside(self, now: float) -> None:
        """Let other connections pass the admitted bodies whose client takes its time."""
        share = self._account.requests
        for body in self._bodies.values():
            body.admitted_at = min(body.admitted_at, now)
            if share.pool.waiting_claims and body.claim.share is share and now - body.admitted_at >= SLOW_SECONDS:
                body.claim = self._account.moved_aside(body.claim)

    def _unblock(self, receiver: Receiver, now: float) -> None:
        """Take the next step in finding out whether the waiting bodies block the admitted ones, or in freeing them."""
        action = self._blockage.on_tick(now, self._account.requests.has_overdraft)
        if action is Action.SEND_PING:
            receiver.probe()
        elif action is Action.REFUSE_WAITING:
            self._is_refusing = True
            self._refuse(receiver, self._waiting())

    def _waiting(self) -> list[int]:
        """Return the streams whose bodies wait, newest first, so that removing them in order admits none of them."""
        return [stream_id for stream_id, body in self._bodies.items() if not body.claim.is_granted][::-1]

    def _refuse(self, receiver: Receiver, stream_ids: list[int]) -> None:
        self._account.requests.pool.refusals += len(stream_ids)
        for stream_id in stream_ids:
            receiver.refuse_stream(stream_id)

    def _admit(self, stream_id: int) -> None:
        body = self._bodies[stream_id]
        self._set_due(body, max(body.claim.size_bytes - body.received_bytes, 1))
        self._set_arrived(body, 0)
        if self._receiver is not None:
            self._receiver.resume_body(stream_id)
            self._account.wake()

    def _narrow(self) -> None:
        if self._is_narrow:
            return
        head = self._last_head
        if head is None or _is_grpc(head):
            self._narrow_now()
        else:
            self._is_draining = True

    def _narrow_now(self) -> None:
        if self._receiver is not None:
            self._is_narrow, self._is_draining = True, False
            self._receiver.set_narrow(True)

    def _remove_body(self, stream_id: int) -> None:
        body = self._bodies.pop(stream_id)
        self._set_due(body, 0)
        body.claim.release()
        self._set_arrived(body, 0)
        if not self._bodies:
            self._is_refusing = False
            self._account.requests.end_overdraft()

    def _set_due(self, body: _Body, size_bytes: int) -> None:
        """Set what an admitted body lacks, which is at least 1 until the end of its stream has arrived."""
        self.due_bytes += size_bytes - body.due_bytes
        body.due_bytes = size_bytes

    def _set_arrived(self, body: _Body, size_bytes: int) -> None:
        change_bytes, body.arrived_bytes = size_bytes - body.arrived_bytes, size_bytes
        if change_bytes:
            self._account.arrivals.change(change_bytes)
