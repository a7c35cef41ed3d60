"""The task that keeps this proxy registered while it runs, and deregisters it at shutdown.

The proxy chooses its lease IDs, so it can revoke a lease even if the response to the grant was lost.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final

import trio

from dualmode.client.etcd import Calls, EtcdClient
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS
from dualmode.runtime import log
from dualmode.runtime.backoff import Backoff

#: The first and the longest delay between failed registrations. etcd retries every second; the back-off spares a
#: cluster that keeps refusing, for example for lack of permissions.
PROXY_REGISTER_PAUSE_SECONDS: Final = 1.0
PROXY_REGISTER_PAUSE_LONGEST_SECONDS: Final = 10.0


_log = log.get("proxy")


class LeaseTimer:
    """The expiry and renewal times of a lease as its holder sees them. Times are seconds on any one clock."""

    def __init__(self, ttl_seconds: float, now: float) -> None:
        self._ttl_seconds = ttl_seconds
        self._ends_at = now + ttl_seconds
        self._is_refused = False

    def record_renewal(self, ttl_seconds: float, now: float) -> None:
        """Record the response to a renewal. A TTL of 0 means that the lease no longer exists.

        `now` is when the request was sent, because the member started counting no earlier than that.
        """
        self._is_refused = ttl_seconds <= 0
        if not self._is_refused:
            self._ttl_seconds = ttl_seconds
            self._ends_at = now + ttl_seconds

    def is_lost(self, now: float) -> bool:
        """Return whether the member has reported the lease as gone, or it must have expired by now."""
        return self._is_refused or now >= self._ends_at

    def pause_seconds(self, has_response: bool) -> float:
        """Return the delay until the next renewal: a third of the TTL, as in etcd, or less after a failure."""
        regular = self._ttl_seconds / 3
        return regular if has_response else min(regular, PROXY_REGISTER_PAUSE_SECONDS)


def retry_backoff(jitter: Callable[[], float]) -> Backoff:
    """Return the back-off for failed attempts to register or to follow the registrations."""
    return Backoff(PROXY_REGISTER_PAUSE_SECONDS, PROXY_REGISTER_PAUSE_LONGEST_SECONDS, jitter)


def random_lease_id() -> int:
    """Return a random positive 63-bit integer."""
    return random.getrandbits(63) or 1


class ProxyAnnouncer:
    """Registers this proxy and keeps the registration's lease alive."""

    def __init__(
        self,
        calls: Calls,
        keys: Sequence[tuple[bytes, bytes]],
        ttl_seconds: int,
        *,
        draw: Callable[[], float] = random.random,
        new_lease_id: Callable[[], int] = random_lease_id,
    ) -> None:
        """`keys` are the keys and values to write."""
        self._client = EtcdClient(calls, timeout=CALL_TIMEOUT_SECONDS)
        self._keys = keys
        self._ttl_seconds = ttl_seconds
        self._draw = draw
        self._new_lease_id = new_lease_id
        self._scope = trio.CancelScope()
        self._lease_id = 0
        self.is_registered = False

    async def run(self) -> None:
        """Register, and register again whenever the lease is lost, until cancelled or `withdraw` is called."""
        failures, backoff = 0, retry_backoff(self._draw)
        with self._scope:
            while True:
                try:
                    life = await self._register()
                except CallError as error:
                    failures += 1
                    _log.warning("cannot register this proxy; retrying", error=str(error), failures=failures)
                    await self._revoke()
                    await trio.sleep(backoff.next_delay_seconds())
                    continue
                failures = 0
                backoff.reset()
                self.is_registered = True
                _log.info("registered session with lease", keys=[key for key, _ in self._keys])
                await self._keep_alive(life)
                self.is_registered = False
                _log.warning("this proxy's registration was lost; registering again")

    async def withdraw(self) -> None:
        """Stop `run` and deregister. If that fails, the registration expires with its lease."""
        self._scope.cancel()
        self.is_registered = False
        await self._revoke()

    async def _register(self) -> LeaseTimer:
        """Grant a lease and write the keys. Raises CallError."""
        begun = trio.current_time()
        self._lease_id = self._new_lease_id()
        granted = await self._client.grant(self._ttl_seconds, self._lease_id)
        for key, value in self._keys:
            await self._client.put(key, value, lease=self._lease_id)
        return LeaseTimer(granted.TTL, begun)

    async def _keep_alive(self, life: LeaseTimer) -> None:
        """Renew the lease until it is lost."""
        has_response = True
        while not life.is_lost(trio.current_time()):
            await trio.sleep(life.pause_seconds(has_response))
            begun, has_response = trio.current_time(), False
            try:
                with trio.move_on_after(CALL_TIMEOUT_SECONDS):
                    response = await self._client.keep_alive(self._lease_id)
                    life.record_renewal(response.TTL, begun)
                    has_response = True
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
