"""The rounds in which the poller reads sockets, and the work that waits for the end of one.

A round reads every socket that is readable. Work that is cheaper for many requests together is done when the round
ends: the replica, for example, then proposes all the round's writes with one sync. That adds no delay, and needs no
task.
"""

from __future__ import annotations

from collections.abc import Callable


class ReadRounds:
    """The rounds of one poller."""

    def __init__(self) -> None:
        #: The number of rounds so far.
        self.count = 0
        self.is_in_progress = False
        self._callbacks: list[Callable[[], None]] = []

    def call_at_end(self, callback: Callable[[], None]) -> bool:
        """Have `callback` called once at the end of the current round; return False if no round is in progress.

        Requesting the same callback again in that round has no effect. It must not raise.
        """
        if self.is_in_progress and callback not in self._callbacks:
            self._callbacks.append(callback)
        return self.is_in_progress

    def begin(self) -> None:
        """Start a round."""
        self.is_in_progress = True
        self.count += 1

    def end(self) -> None:
        """End the round, and do the work that has waited for that."""
        self.is_in_progress = False
        while self._callbacks:
            self._callbacks.pop(0)()
