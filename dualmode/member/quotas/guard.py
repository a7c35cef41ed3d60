"""Does: keeps writes within the limits of their prefixes, on the member that a client has asked.

The check stands in front of the proposal. What a log entry does never depends on it, so members of etcd, and ours with
other options, do the same. Writes that are on their way through this member count already; of those at other members it
hears when they are applied, so that several at once may pass a limit by what is under way.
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

#: Between two steps of a count, which take a millisecond each: the rest of the loop's time is everybody else's.
COUNT_PAUSE_SECONDS: Final = 0.002


class PrefixQuotas:
    """Of one member."""

    def __init__(self, limits: tuple[PrefixLimit, ...], store: Store) -> None:
        self._usages = Usages(limits)
        self._store = store
        #: Keys whose deletion has made room for a write in flight, and so cannot make room for another.
        self._claimed: set[bytes] = set()
        self._uncounted = WakeUp()
        self._uncounted.set()
        #: Writes that were refused, by the option that has the limit.
        self.refusals = {"max-prefix-keys": 0, "max-prefix-bytes": 0}
        self._met = RefusalLog("a prefix has met its limit")

    @property
    def usages(self) -> list[Usage]:
        """How much there is under each prefix."""
        return self._usages.all

    def admit(self, kind: int, request: Any, reply: Reply) -> Reply:
        """Before a request is proposed. Gives who is to hear its outcome. Raises `LimitReached`."""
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
        """A pass of the store has ended with these."""
        if not self._usages.take(commits):
            self._uncounted.set()

    def start_over(self) -> None:
        """The store is another one."""
        for usage in self._usages.all:
            usage.start_over()
        self._uncounted.set()

    async def run(self) -> None:
        """Counts what is not counted; works until cancelled."""
        while True:
            await self._uncounted.wait()
            for usage in self._usages.all:
                while usage.counted_to is not None:
                    usage.count_some(self._store)
                    await trio.sleep(COUNT_PAUSE_SECONDS)


class _Reservation:
    """The `Reply` of a write that was let in: until it is done, or has failed, others cannot have its room."""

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
        """Once."""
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
