"""A bound on the memory that stays in use because a list or a snapshot is read at the pace of its client.

A view keeps the memtables from the time at which it was opened, even after they have been flushed. Readers that begin
together share those, but thirty that begin a memtable apart would keep 500 MB. Only a new view can add to that memory,
so that is when others are closed: first the one that has waited longest for its client to read.

None is closed while the process has memory to spare. Two sets of memtables always stay: the oldest, so that a lone slow
backup never fails, and that of the most recently active reader.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from dualmode.errors import Code, RpcError
from dualmode.runtime import log
from dualmode.runtime.log_limiter import LogLimiter
from dualmode.runtime.memory_budget import Account, MemoryBudget
from dualmode.storage.mvcc.store import Store

_TOO_SLOW: Final = (
    "dualmode: the client is reading too slowly, and the member needs the memory of its response; read faster, or "
    "raise the member's memory limit"
)
#: Below this part of the limit, there is still room for a burst of requests and responses.
_AMPLE_SHARE: Final = 5 / 8

_log = log.get("memory")


class PacedView:
    """One call's view of the store, which may be closed between `pause` and `resume`."""

    def __init__(self, paused: dict[PacedView, None], version: int, close: Callable[[], None]) -> None:
        #: `Backend.memtable_version` when the view was opened.
        self.version = version
        self._paused = paused
        self._close = close
        self._is_closed = False

    def pause(self) -> None:
        """Record that the call waits for its client or for memory."""
        self._paused[self] = None

    def resume(self) -> None:
        """Record that the call reads again. Raises `RpcError` if the view has been closed meanwhile."""
        if self._is_closed:
            raise RpcError(Code.RESOURCE_EXHAUSTED, _TOO_SLOW)
        self._paused.pop(self, None)

    def close(self) -> None:
        """Release the view."""
        self._is_closed = True
        self._paused.pop(self, None)
        self._close()


class PacedViews:
    """The views of one store that clients read at their own pace."""

    def __init__(self, store: Store, resident_bytes: Callable[[], int]) -> None:
        """`resident_bytes` returns the memory of the process, or 0 if that is unknown."""
        self._resident_bytes = resident_bytes
        self._warnings = LogLimiter()
        self._store = store
        #: In the order in which they were paused.
        self._paused: dict[PacedView, None] = {}

    def add(self, close: Callable[[], None], account: Account | None) -> PacedView:
        """Take over a view that `close` releases, and make room for it in the budget of `account`."""
        version = self._store.backend.memtable_version()
        if account is not None:
            self._make_room(version, account.budget)
        return PacedView(self._paused, version, close)

    def _make_room(self, version: int, budget: MemoryBudget) -> None:
        old = [view for view in self._paused if view.version != version]
        if not old:
            return
        spared = (min(view.version for view in old), old[-1].version)
        for view in [view for view in old if view.version not in spared]:
            if not self._is_short(budget):
                return
            view.close()
            budget.responses.refusals += 1
            if self._warnings.take(time.monotonic()) is not None:  # A client in mid-response may see only its end.
                _log.warning("ended a list or a snapshot", reason=_TOO_SLOW)

    def _is_short(self, budget: MemoryBudget) -> bool:
        is_excessive = self._store.backend.flushed_memtable_bytes() > budget.flushed_memtable_bytes
        return is_excessive and not 0 < self._resident_bytes() < budget.limit_bytes * _AMPLE_SHARE
