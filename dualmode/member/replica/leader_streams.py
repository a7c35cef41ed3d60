"""Closing the streams that were opened with `hasleader: true` when there is no leader, as etcd does."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dualmode import errors
from dualmode.rpc.calls import ServerStream

#: The number of election timeouts without a leader after which the streams are closed, as in etcd.
CHECKS_WITHOUT_LEADER: Final = 3


class LeaderStreams:
    """The open streams whose clients require a leader."""

    __slots__ = ("_checks_without", "_streams")

    def __init__(self) -> None:
        self._streams: dict[ServerStream, None] = {}
        self._checks_without = 0

    @contextmanager
    def holding(self, stream: ServerStream) -> Iterator[None]:
        """Track `stream` for the duration of the block, if its client requires a leader."""
        if stream.metadata.has_leader:
            self._streams[stream] = None
        try:
            yield
        finally:
            self._streams.pop(stream, None)

    def check(self, has_leader: bool) -> None:
        """Record whether there is a leader. Call this once per election timeout."""
        self._checks_without = 0 if has_leader else self._checks_without + 1
        if self._checks_without >= CHECKS_WITHOUT_LEADER:
            self.leader_lost()

    def leader_lost(self) -> None:
        """Close all tracked streams with the error "no leader"."""
        streams, self._streams = self._streams, {}
        for stream in streams:
            stream.end(errors.NO_LEADER())
