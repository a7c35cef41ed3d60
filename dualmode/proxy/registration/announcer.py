"""Does: keeps the announcement of this proxy in the cluster as long as it runs, and takes it down at the end.

Ids of leases are chosen here: then a lease can be taken back also when nobody knows whether the grant has arrived.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final

import trio

from dualmode import limits
from dualmode.client.etcd import Calls, EtcdClient
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.runtime import log

#: A proxy that could not announce itself tries again after this (etcd: one try a second), and after ever longer pauses
#: up to the second number: a cluster that refuses it, for want of rights, is not to be filled with tries.
PROXY_REGISTER_PAUSE_SECONDS: Final = 1.0
PROXY_REGISTER_PAUSE_LONGEST_SECONDS: Final = 10.0


_log = log.get("proxy")


class LeaseTimer:
    """One lease as who holds it sees it. Times are seconds of one clock."""

    def __init__(self, ttl_seconds: float, now: float) -> None:
        self._ttl_seconds = ttl_seconds
        self._ends_at = now + ttl_seconds
        self._is_refused = False

    def answered(self, ttl_seconds: float, now: float) -> None:
        """A renewal was answered with what is left of the lease; 0 says that there is none any more. `now` is when it
        was asked for: the member has counted from no earlier."""
        self._is_refused = ttl_seconds <= 0
        if not self._is_refused:
            self._ttl_seconds = ttl_seconds
            self._ends_at = now + ttl_seconds

    def is_lost(self, now: float) -> bool:
        """Whether the member has said so, or must have let it expire by now."""
        return self._is_refused or now >= self._ends_at

    def pause_seconds(self, was_answered: bool) -> float:
        """Until the next renewal: a third of the life, as etcd's client has it; sooner behind one that failed."""
        regular = self._ttl_seconds / 3
        return regular if was_answered else min(regular, PROXY_REGISTER_PAUSE_SECONDS)


def pause_seconds(failures: int, chance: float) -> float:
    """Behind so many failures in a row: twice as long every time, up to a bound, and between half and all of that, by
    `chance` (0 to 1), so that a fleet of proxies does not come all at once."""
    longest = PROXY_REGISTER_PAUSE_LONGEST_SECONDS
    doubled: float = min(PROXY_REGISTER_PAUSE_SECONDS * 2.0 ** min(failures - 1, 16), longest)
    return doubled * (0.5 + chance / 2)


def random_lease_id() -> int:
    """A positive 63-bit number."""
    return random.getrandbits(63) or 1


class Announcer:
    """Of one proxy. `run` is its task."""

    def __init__(
        self,
        calls: Calls,
        keys: Sequence[tuple[bytes, bytes]],
        ttl_seconds: int,
        *,
        draw: Callable[[], float] = random.random,
        new_lease_id: Callable[[], int] = random_lease_id,
    ) -> None:
        """`keys` are what to write, with the values."""
        self._client = EtcdClient(calls, timeout=limits.PROXY_LOOK_SECONDS)
        self._keys = keys
        self._ttl_seconds = ttl_seconds
        self._draw = draw
        self._new_lease_id = new_lease_id
        self._scope = trio.CancelScope()
        self._lease_id = 0
        self.is_registered = False

    async def run(self) -> None:
        """Announces, and again whenever that was lost, until cancelled or `withdraw`."""
        failures = 0
        with self._scope:
            while True:
                try:
                    life = await self._register()
                except CallError as error:
                    failures += 1
                    _log.warning("cannot register this proxy; retrying", error=str(error), failures=failures)
                    await self._revoke()
                    await trio.sleep(pause_seconds(failures, self._draw()))
                    continue
                failures = 0
                self.is_registered = True
                _log.info("registered session with lease", keys=[key for key, _ in self._keys])
                await self._keep_alive(life)
                self.is_registered = False
                _log.warning("this proxy's registration was lost; registering again")

    async def withdraw(self) -> None:
        """Takes the announcement down. When that fails it ends by itself, with its lease."""
        self._scope.cancel()
        self.is_registered = False
        await self._revoke()

    async def _register(self) -> LeaseTimer:
        """Raises CallError."""
        begun = trio.current_time()
        self._lease_id = self._new_lease_id()
        granted = await self._client.grant(self._ttl_seconds, self._lease_id)
        for key, value in self._keys:
            await self._client.put(key, value, lease=self._lease_id)
        return LeaseTimer(granted.TTL, begun)

    async def _keep_alive(self, life: LeaseTimer) -> None:
        """Until the lease is lost."""
        was_answered = True
        while not life.is_lost(trio.current_time()):
            await trio.sleep(life.pause_seconds(was_answered))
            begun, was_answered = trio.current_time(), False
            try:
                with trio.move_on_after(limits.PROXY_LOOK_SECONDS):
                    answer = await self._client.keep_alive(self._lease_id)
                    life.answered(answer.TTL, begun)
                    was_answered = True
            except CallError as error:
                _log.debug("cannot renew the lease of this proxy's registration", error=str(error))

    async def _revoke(self) -> None:
        lease_id, self._lease_id = self._lease_id, 0
        if not lease_id:
            return
        try:
            await self._client.revoke(lease_id)
        except CallError as error:
            if error.code is not Code.NOT_FOUND:
                _log.warning("cannot deregister this proxy; it stays listed until its lease expires", error=str(error))
