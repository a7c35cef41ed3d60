"""Enforcement of prefix quotas on the member that receives a write.

A write is checked before it is proposed. Applying an entry never depends on quotas, so etcd members and members with
other options stay consistent. Writes in flight through this member are reserved. Writes through other members are only
counted once applied, so concurrent writes can exceed a quota by that amount.

The check uses an upper bound on what the write adds. The branch that a transaction will take is not known yet, so the
branch that adds more is counted. Deleting a single key frees quota only once, and only if the deletion runs whenever
the puts do. Range deletions free none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import trio

from dualmode.config.settings import PrefixLimit
from dualmode.errors import RpcError, copy_of
from dualmode.member.quotas.usage import QuotaUsage, Usages, size_of
from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import DELETE_RANGE, PUT, TXN, Operation, Transaction
from dualmode.member.state.requests import Request
from dualmode.rpc.calls import Reply, ReplyAround
from dualmode.runtime.waking import WakeUp
from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.store import Store
from dualmode.throttling.guard import RefusalLog

#: Added keys and bytes, by prefix.
Growth = dict[QuotaUsage, tuple[int, int]]

#: The pause between the 1 ms steps of a recount, which leaves most of the time to other requests.
COUNT_PAUSE_SECONDS: Final = 0.002


class GrowthEstimate:
    """The estimate for one request.

    `usages_of` returns the prefixes that contain a key, and `get` returns its KeyValue. `claimed` holds the keys that
    other writes in flight may delete; they are treated as absent.
    """

    def __init__(
        self, usages_of: Callable[[bytes], list[QuotaUsage]], get: Callable[[bytes], bytes | None], claimed: set[bytes]
    ) -> None:
        self._usages_of = usages_of
        self._get = get
        self._claimed = claimed
        #: The keys whose deletion was counted, in any branch.
        self.deleted: set[bytes] = set()

    def of_request(self, request: Request) -> Growth:
        """Return the growth of a Put or a Txn. Other requests add nothing."""
        growth: Growth = {}
        if isinstance(request, requests.PUT_TYPES) and not request.ignore_value:
            self._add_put(growth, request.key, request.value, set())
        elif isinstance(request, Transaction):
            growth = self._of_transaction(request, set())
        return growth

    def _of_transaction(self, transaction: Transaction, written: set[bytes]) -> Growth:
        """`written` holds the keys that earlier operations may have changed, and is extended."""
        on_success, on_failure = set(written), set(written)
        if transaction.puts is None:
            success = self._of_branch(transaction.success, on_success)
        else:
            success = {}
            for key, value in transaction.puts:
                self._add_put(success, key, value, on_success)
        failure = self._of_branch(transaction.failure, on_failure)
        written |= on_success | on_failure
        return _maximum(success, failure)

    def _of_branch(self, operations: Iterable[Operation], written: set[bytes]) -> Growth:
        growth: Growth = {}
        for operation in operations:
            request = operation.request
            if operation.kind == PUT and not request.ignore_value:
                self._add_put(growth, request.key, request.value, written)
            elif operation.kind == DELETE_RANGE and not request.range_end:
                self._add_deletion(growth, request.key, written)
            elif operation.kind == TXN:
                for usage, (keys, size_bytes) in self._of_transaction(request, written).items():
                    _add(growth, usage, keys, size_bytes)
        return growth

    def _add_put(self, growth: Growth, key: bytes, value: bytes, written: set[bytes]) -> None:
        usages = self._usages_of(key)
        if usages:
            previous = self._replaced(key, written)
            size_bytes = len(key) + len(value) - size_of(previous)
            for usage in usages:
                _add(growth, usage, int(previous is None), size_bytes)

    def _add_deletion(self, growth: Growth, key: bytes, written: set[bytes]) -> None:
        usages = self._usages_of(key)
        previous = self._replaced(key, written) if usages else None
        if previous is not None:
            self.deleted.add(key)
            for usage in usages:
                _add(growth, usage, -1, -size_of(previous))

    def _replaced(self, key: bytes, written: set[bytes]) -> bytes | None:
        """Return the KeyValue that a write to `key` frees, unless another operation has already counted it."""
        if key in written or key in self._claimed:
            return None
        written.add(key)
        return self._get(key)


def _add(growth: Growth, usage: QuotaUsage, keys: int, size_bytes: int) -> None:
    before = growth.get(usage, (0, 0))
    growth[usage] = before[0] + keys, before[1] + size_bytes


def _maximum(one: Growth, other: Growth) -> Growth:
    found: Growth = {}
    for usage in {**one, **other}:
        (keys, size_bytes), (other_keys, other_bytes) = one.get(usage, (0, 0)), other.get(usage, (0, 0))
        found[usage] = max(keys, other_keys), max(size_bytes, other_bytes)
    return found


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
        store.listeners.append(self)

    @property
    def usages(self) -> list[QuotaUsage]:
        """The current usage of each prefix."""
        return self._usages.all

    def admit(self, request: Request, reply: Reply) -> Reply:
        """Check a request before it is proposed, and return the reply to propose it with. Raises `LimitReached`."""
        estimate = GrowthEstimate(self._usages.of, self._store.get, self._claimed)
        growth = estimate.of_request(request)
        for usage, (keys, size_bytes) in growth.items():
            refusal = usage.refusal(keys, size_bytes)
            if refusal is not None:
                self.refusals[refusal.option] += 1
                self._met.record(refusal.option, prefix=usage.limit.prefix.decode("utf-8", "backslashreplace"))
                raise copy_of(refusal)
        grows = any(keys > 0 or size_bytes > 0 for keys, size_bytes in growth.values())
        if not grows and not estimate.deleted:
            return reply
        return _Reservation(reply, growth, estimate.deleted, self._claimed)

    def on_change(self, commits: list[Commit] | None) -> None:
        """Update the usage from the commits of an apply batch. None starts a recount of all prefixes."""
        if commits is not None:
            self._usages.take(commits)
            return
        for usage in self._usages.all:
            usage.start_over()
        self._uncounted.set()

    def on_staged(self, page: Commit) -> None:
        """Record a page of the staged revision."""
        for change in page.changes:
            for usage in self._usages.of(change.key):
                usage.stage(change)

    def on_published(self) -> None:
        """Make the staged pages count."""
        for usage in self._usages.all:
            usage.publish()

    async def run(self) -> None:
        """Count prefixes in the background whenever necessary, until cancelled."""
        while True:
            await self._uncounted.wait()
            for usage in self._usages.all:
                while usage.counted_to is not None:
                    usage.count_page(self._store)
                    await trio.sleep(COUNT_PAUSE_SECONDS)


class _Reservation(ReplyAround):
    """A `Reply` that reserves an admitted write's growth until the write completes or fails."""

    __slots__ = ("_claimed", "_deleted", "_growth")

    def __init__(self, reply: Reply, growth: Growth, deleted: set[bytes], claimed: set[bytes]) -> None:
        super().__init__(reply)
        self._deleted = deleted
        self._claimed = claimed
        claimed |= deleted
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

    def reply(self, message: bytes) -> None:
        self._release()
        self._reply.reply(message)

    def fail(self, error: RpcError) -> None:
        self._release()
        self._reply.fail(error)
