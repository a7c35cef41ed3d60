"""A connection to an endpoint without a socket."""

from __future__ import annotations

from collections.abc import Callable

import trio

from dualmode.urls import Url


class FakeConnection:
    """A fake connection to an endpoint, which the test closes."""

    reason = "lost"
    reserved_for = None
    open_streams = 0
    has_backlog = False
    #: Whether only the proxy's own limit on streams applies while `can_open_stream` is False.
    is_below_member_limit = False

    def __init__(self, target: Url) -> None:
        self.target = target
        self.received_at = trio.current_time()
        self.leaving = self.ended = trio.Event()
        self.is_aborted = False
        self.can_open_stream = True
        self.waiting: list[Callable[[], None]] = []

    @property
    def is_open(self) -> bool:
        return not self.leaving.is_set()

    @property
    def has_free_stream(self) -> bool:
        return self.can_open_stream or self.is_below_member_limit

    def close(self) -> None:
        self.leaving.set()

    def abort(self, reason: str = "") -> None:
        self.reason = reason
        self.is_aborted = True
        self.leaving.set()

    def when_capacity(self, call: Callable[[], None]) -> None:
        self.waiting.append(call)
