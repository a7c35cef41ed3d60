"""The state that all Lock and Campaign calls of one member share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.replica.leader_streams import CHECKS_WITHOUT_LEADER
from dualmode.rpc.calls import UnaryCall
from dualmode.rpc.departed_clients import DepartedClients


class Waiter(Protocol):
    """One call. `create_revision` is that of its key, or 0 until it has entered the queue."""

    create_revision: int


class Waiters:
    """The calls that want a lock or leadership at this member. `departed_clients` must be running."""

    def __init__(self, departed_clients: DepartedClients) -> None:
        self._departed_clients = departed_clients
        #: By key, the call that began last, for as long as it runs.
        self.newest: dict[bytes, Waiter] = {}
        self._checks_cut_off = 0

    def check(self, is_cut_off: bool) -> None:
        """Record whether this member is cut off by its disk. Call this once per election timeout."""
        self._checks_cut_off = self._checks_cut_off + 1 if is_cut_off else 0

    async def wait(self, call: UnaryCall, function: Callable[[], Awaitable[None]]) -> None:
        """Run `function`. Raises REQUEST_CANCELED if the caller departs, and NO_LEADER if this member stays cut off.

        A member that is cut off applies nothing, so the caller would never learn of its turn. Its lease is still
        renewed, so it would block all later waiters.
        """
        try:
            await self._departed_clients.while_awaited(lambda: call.is_awaited and not self._stays_cut_off, function)
        except RpcError:
            if self._stays_cut_off:
                raise errors.NO_LEADER from None
            raise

    @property
    def _stays_cut_off(self) -> bool:
        return self._checks_cut_off >= CHECKS_WITHOUT_LEADER
