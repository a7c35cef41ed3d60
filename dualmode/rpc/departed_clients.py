"""Cancellation of Lock and Campaign calls whose HTTP/1.1 client has disconnected.

A client that closes an HTTP/1.1 connection may only have half-closed it, so its call continues for a few seconds.
A member must take such a caller out of the queue sooner, or the lock would go to a client that has left. A proxy must
cancel the call for the same reason, because the member sees only the proxy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from dualmode import errors, limits
from dualmode.api.methods import METHODS
from dualmode.edge.mux import plain
from dualmode.rpc.gateway.json_paths import with_aliases
from dualmode.runtime import log
from dualmode.runtime.waking import WakeUp

_LOCKING_METHODS: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
_PATHS: Final = frozenset(f"/{name}".encode() for name in _LOCKING_METHODS) | {
    alias.encode() for name in _LOCKING_METHODS for path in METHODS[name].json_paths for alias in with_aliases(path)
}

_log = log.get("rpc")


def waits_for_lock(path: bytes) -> bool:
    """Return whether the gRPC or JSON request at `path` waits for a lock or for leadership."""
    return plain(path.partition(b"?")[0]) in _PATHS


class DepartedClients:
    """Checks all waiting calls from one task, `run`. A timer per call cost a third of a core per 1,000 calls."""

    def __init__(self) -> None:
        #: The cancel scope of each waiting call, and the function that tells whether its client is still there.
        self._waiting: dict[trio.CancelScope, Callable[[], bool]] = {}
        self._is_needed = WakeUp()

    async def run(self) -> None:
        """Cancel the calls of departed clients until cancelled."""
        while True:
            await self._is_needed.wait()
            while self._waiting:
                self.check()
                await trio.sleep(limits.TYPICAL_RESPONSE_SECONDS)

    def check(self) -> None:
        """Cancel the calls whose client has departed by now."""
        for scope, is_awaited in self._waiting.items():
            try:
                is_wanted = is_awaited()
            except Exception:  # A bug must end only this call.
                _log.exception("a call failed; this is a bug in dualmode, please report it")
                is_wanted = False
            if not is_wanted:
                scope.cancel()

    async def while_awaited(
        self, is_awaited: Callable[[], bool], function: Callable[..., Awaitable[None]], *args: Any
    ) -> None:
        """Run `function(*args)` while `is_awaited()` is true. Raises REQUEST_CANCELED if the client leaves first."""
        with trio.CancelScope() as scope:
            self._waiting[scope] = is_awaited
            self._is_needed.set()
            try:
                await function(*args)
            finally:
                del self._waiting[scope]
        if scope.cancelled_caught:
            raise errors.REQUEST_CANCELED
