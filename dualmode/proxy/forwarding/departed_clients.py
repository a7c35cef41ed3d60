"""Does: ends calls that wait for their turn when their client has gone: what comes free would be given to nobody.

Who closes an HTTP/1.1 connection may have closed its half only, so its call goes on for some seconds. A member asks in
that time whether anyone still waits before it gives a lock away. It sees the proxy, so the proxy has to leave as well.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from dualmode import errors, limits
from dualmode.api.methods import METHODS
from dualmode.edge.mux import plain
from dualmode.rpc.gateway.json_paths import with_aliases
from dualmode.runtime.waking import WakeUp

_LOCKING_METHODS: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
_PATHS: Final = frozenset(f"/{name}".encode() for name in _LOCKING_METHODS) | {
    alias.encode() for name in _LOCKING_METHODS for path in METHODS[name].json_paths for alias in with_aliases(path)
}


def waits_for_lock(path: bytes) -> bool:
    """Whether a call, or a request to the gateway, is answered when others have left."""
    return plain(path.partition(b"?")[0]) in _PATHS


class DepartedClients:
    """Of one proxy. `run` is its task, which looks after all that wait: with a timer for each a thousand of them took a
    third of a core."""

    def __init__(self) -> None:
        #: How to end each call that waits, and whether its client still does.
        self._waiting: dict[trio.CancelScope, Callable[[], bool]] = {}
        self._is_needed = WakeUp()

    async def run(self) -> None:
        """Works until cancelled."""
        while True:
            await self._is_needed.wait()
            while self._waiting:
                for scope, is_awaited in self._waiting.items():
                    if not is_awaited():
                        scope.cancel()
                await trio.sleep(limits.USUAL_ANSWER_SECONDS)

    async def while_awaited(
        self, is_awaited: Callable[[], bool], function: Callable[..., Awaitable[None]], *args: Any
    ) -> None:
        """Runs it for as long as its client waits. Raises REQUEST_CANCELED when that one has gone."""
        with trio.CancelScope() as scope:
            self._waiting[scope] = is_awaited
            self._is_needed.set()
            try:
                await function(*args)
            finally:
                del self._waiting[scope]
        if scope.cancelled_caught:
            raise errors.REQUEST_CANCELED
