"""Enforcement of prefix quotas on the member that receives a write.

A write is checked before it is proposed. Applying an entry never depends on quotas, so etcd members and members with
other options stay consistent. Writes in flight through this member are reserved. Writes through other members are only
counted once applied, so concurrent writes can exceed a quota by that amount.
"""

from __future__ import annotations

from typing import Any, Final

import trio

from dualmode.config.settings import PrefixLimit
from dualmode.errors import RpcError
from dualmode.member.quotas.growth import Growth, GrowthEstimate
from dualmode.member.quotas.usage import Usage, Usages
from dualmode.rpc.calls import Reply
from dualmode.runtime.waking import WakeUp
from dualmode.storage.mvcc import Commit, Store
from dualmode.throttling.refusal_log import RefusalLog

#: The pause between the 1 ms steps of a recount, which leaves most of the time to other requests.
COUNT_PAUSE_SECONDS: Final = 0.002


class PrefixQuotas:
    """The prefix quotas of one member."""

    def __init__(self, limits: tuple[PrefixLimit, ...], store: Store) -> None:
        self._usages = Usages(limits)
        self._store = store
        #: Keys whose deletion has made room for a write in flight, and so cannot make room for another.
        self._claimed: set[bytes] = set()
        self._uncounted = WakeUp()
        self._uncounted.set()
        #: The number of refused writes, by option.
        self.refusals = {"max-prefix-keys": 0, "max-prefix-bytes": 0}
        self._met = RefusalLog("refused a write that exceeds a prefix quota")

    @property
    def usages(self) -> list[Usage]:
        """The current usage of each prefix."""
        return self._usages.all

    def admit(self, kind: int, request: Any, reply: Reply) -> Reply:
        """Check a request before it is proposed, and return the reply to propose it with. Raises `LimitReached`."""
        estimate = GrowthEstimate(self._usages.of, self._store.get, self._claimed)
        growth = estimate.of_request(kind, request)
        for usage, (keys, size_bytes) in growth.items():
            refusal = usage.refusal(keys, size_bytes)
            if refusal is not None:
                self.refusals[refusal.option] += 1
                self._met.tell(refusal.option, prefix=usage.limit.prefix.decode("utf-8", "backslashreplace"))
                raise refusal
        grows = any(keys > 0 or size_bytes > 0 for keys, size_bytes in growth.values())
        if not grows and not estimate.deleted:
            return reply
        return _Reservation(reply, growth, estimate.deleted, self._claimed)

    def take(self, commits: list[Commit]) -> None:
        """Update the usage from the commits of an apply batch."""
        if not self._usages.take(commits):
            self._uncounted.set()

    def start_over(self) -> None:
        """Recount all prefixes, after the store has been replaced."""
        for usage in self._usages.all:
            usage.start_over()
        self._uncounted.set()

    async def run(self) -> None:
        """Count prefixes in the background whenever necessary, until cancelled."""
        while True:
            await self._uncounted.wait()
            for usage in self._usages.all:
                while usage.counted_to is not None:
                    usage.count_page(self._store)
                    await trio.sleep(COUNT_PAUSE_SECONDS)


class _Reservation:
    """A `Reply` that reserves an admitted write's growth until the write completes or fails."""

    __slots__ = ("_claimed", "_deleted", "_growth", "_reply")

    def __init__(self, reply: Reply, growth: Growth, deleted: set[bytes], claimed: set[bytes]) -> None:
        self._deleted = deleted
        self._claimed = claimed
        claimed |= deleted
        self._reply = reply
        self._growth = growth
        self._reserve(1)

    def _reserve(self, sign: int) -> None:
        for usage, (keys, size_bytes) in self._growth.items():
            usage.reserved_keys += sign * max(0, keys)
            usage.reserved_bytes += sign * max(0, size_bytes)

    def _release(self) -> None:
        """Release the reservation. A second call has no effect."""
        self._reserve(-1)
        self._claimed -= self._deleted
        self._growth, self._deleted = {}, set()

    @property
    def is_awaited(self) -> bool:
        return self._reply.is_awaited

    def reply(self, message: bytes) -> None:
        self._release()
        self._reply.reply(message)

    def fail(self, error: RpcError) -> None:
        self._release()
        self._reply.fail(error)
