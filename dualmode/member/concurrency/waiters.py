"""The state that all Lock and Campaign calls of one member share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.replica.leader_streams import CHECKS_WITHOUT_LEADER
from dualmode.rpc.calls import UnaryCall
from dualmode.rpc.departed_clients import DepartedClients

#: The number of recent acquisitions that are remembered.
_GRANTS_KEPT: Final = 4096


class Waiters:
    """The calls that want a lock or leadership at this member. `departed_clients` must be running."""

    def __init__(self, departed_clients: DepartedClients) -> None:
        self._json_calls = departed_clients
        #: A gRPC call is cancelled as soon as its client leaves, so `check` looks at these often enough.
        self._grpc_calls = DepartedClients()
        #: The create revisions of keys, oldest acquisition first.
        self._granted: dict[int, None] = {}
        self._checks_cut_off = 0

    def note_granted(self, create_revision: int) -> None:
        """Record that the call which created a key has succeeded, so that it will never withdraw it."""
        self._granted[create_revision] = None
        if len(self._granted) > _GRANTS_KEPT:
            del self._granted[next(iter(self._granted))]

    def was_granted(self, create_revision: int) -> bool:
        """Return whether a key was recently granted here, so that its holder can ask again without a write."""
        return create_revision in self._granted

    def check(self, is_cut_off: bool) -> None:
        """Record whether this member is cut off by its disk. Call this once per election timeout."""
        self._checks_cut_off = self._checks_cut_off + 1 if is_cut_off else 0
        self._grpc_calls.check()

    async def wait(self, call: UnaryCall, function: Callable[[], Awaitable[None]]) -> None:
        """Run `function`. Raises REQUEST_CANCELED if the caller departs, and NO_LEADER if this member stays cut off.

        A member that is cut off applies nothing, so the caller would never learn of its turn. Its lease is still
        renewed, so it would block all later waiters.
        """
        calls = self._json_calls if call.metadata.is_gateway else self._grpc_calls
        try:
            await calls.while_awaited(lambda: call.is_awaited and not self._stays_cut_off, function)
        except RpcError:
            if self._stays_cut_off:
                raise errors.NO_LEADER from None
            raise

    @property
    def _stays_cut_off(self) -> bool:
        return self._checks_cut_off >= CHECKS_WITHOUT_LEADER
