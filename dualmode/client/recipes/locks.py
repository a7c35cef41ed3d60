"""Does: a line at a name, as etcd's own locks and elections have it: who joined first is served, the others wait.

Each has a key `name/LEASE` that goes with its lease; the oldest key is whose turn it is. Joining twice is joining once,
so a lost answer does no harm. Works together with etcdctl's `lock` and `elect` and with Go programs.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from contextlib import suppress
from typing import Any, Final, Self

from dualmode.api import concurrency
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.watching import Feed
from dualmode.client.recipes.leases import AsyncLease, OnLost, call_back
from dualmode.client.status import CallError, CompactedError
from dualmode.client.transactions import Condition, Key, Put, request_of
from dualmode.client.values import KeyValue, Text, as_bytes
from dualmode.errors import Code

_TXN: Final = "/etcdserverpb.KV/Txn"
_RANGE: Final = "/etcdserverpb.KV/Range"
#: No key was ever created then; at 0 are those that do not exist.
_NEVER: Final = -1


class AsyncClaim:
    """Our turn at a name: what a lock and the leadership of an election have in common.

    As a context manager it is ours through the block; else that begins with `acquire` and ends with `release`. Threads
    and tasks may share one: they wait for each other as for others.
    """

    def __init__(
        self,
        cluster: Cluster,
        name: Text,
        value: Text,
        ttl_seconds: float,
        *,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        self._cluster = cluster
        self._prefix = concurrency.prefix_of(as_bytes(name))
        self._value = as_bytes(value)
        self._timeout = timeout
        self._lease_options = (ttl_seconds, on_lost)
        self.lease = self._new_lease()
        #: The lease of who has it or waits for it, by thread or task: who has lost it must not end the turn of another.
        self._takers: dict[object, AsyncLease] = {}
        #: Held for as long as it takes to change these together.
        self._change = threading.Lock()
        self.key = b""
        #: When we joined. It grows from holder to holder, so it can fence off what an earlier one still sends.
        self.revision = 0
        _turns.add(self)

    def __repr__(self) -> str:
        name = self._prefix[:-1].decode(errors="replace")
        return f"<dualmode.{type(self).__name__} {name!r}, {'ours' if self.is_ours else 'not ours'}>"

    @property
    def is_ours(self) -> bool:
        """Whether it is our turn still: False no later than the cluster gives the turn to the next."""
        return self.revision > 0 and self.lease.is_alive and self.lease._is_of_this_process

    def _leave_to_parent(self) -> None:
        """In a forked child, which waits for its turn as any other program. On the condition that it is the parent's
        turn it may write too."""
        self._takers = {}
        self._change = threading.Lock()  # a thread of the parent may have held the old one

    @property
    def condition(self) -> Condition:
        """For `transact(when=...)`: holds only while it is our turn, whatever the clocks say."""
        return Key(self.key or self._prefix).create_revision == (self.revision or _NEVER)

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Waits for our turn, at most so many seconds; False when it has not come. With `blocking=False` it is ours at
        once or not at all. Raises EtcdError when the lease was lost while waiting."""
        try:
            await self.take(timeout if blocking else 0)
        except TimeoutError:
            return False
        return True

    async def release(self) -> None:
        """Gives the turn to the next. Raises EtcdError; it ends with its lease then."""
        await self._let_go().revoke()

    async def take(self, timeout: float | None = None) -> None:
        """As `acquire`, and raises TimeoutError when our turn has not come."""
        deadline = float("inf") if timeout is None else time.monotonic() + timeout
        caller = self._cluster.link.caller()
        while not self._begin(caller):
            if self.is_ours and self._takers.get(caller) is self.lease:
                raise RuntimeError("it is our turn already: release it first")
            left = deadline - time.monotonic()
            if left <= 0 or not await self.lease._wait_end(None if left == float("inf") else left):
                raise TimeoutError("it was not our turn in time")
        lease = self._takers[caller]
        try:
            await lease.grant()
        except BaseException:
            self._let_go()
            raise
        try:
            await self._wait_in_line(lease, deadline)
        except BaseException:
            await self._let_go().give_up()  # or who is behind us waits until it ends
            raise

    def _begin(self, caller: object) -> bool:
        """Takes the place in the cluster's line, where no other thread or task of this program has it."""
        with self._change:
            if self._takers and not self.lease._has_ended:
                return False
            self.revision = 0
            self.lease = self._takers[caller] = self._new_lease()
            return True

    def _let_go(self) -> AsyncLease:
        """What is to be given back: that of who calls, or what somebody has taken who leaves that to others."""
        with self._change:
            lease = self._takers.pop(self._cluster.link.caller(), None)
            if lease is None:
                lease = self.lease
                self._takers = {caller: other for caller, other in self._takers.items() if other is not lease}
            if lease is self.lease:
                self.revision = 0
            return lease

    async def _wait_in_line(self, lease: AsyncLease, deadline: float) -> None:
        key = concurrency.key_of(self._prefix[:-1], lease.id)
        joined_at = await self._join(key, lease)
        while (before := await self._next_before(joined_at)) is not None:
            await self._wait_for_end(before, deadline, lease)
        is_there = await self._is_there(key, joined_at)
        with self._change:
            if not is_there or lease is not self.lease:
                raise _no_longer_in_line()
            self.key, self.revision = key, joined_at

    async def leave(self) -> None:
        """As `release`."""
        await self.release()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is ours no more though nobody has released it: True then. False when it is released before, or
        is ours still after so many seconds."""
        return await self.lease.wait_lost(timeout)

    async def change(self, value: Text) -> None:
        """Says something else at our place. Raises EtcdError when it is not our turn any more."""
        request = request_of(self.condition, [Put(self.key, value, lease=self.lease.id)], [])
        answer = await self._cluster.call(_TXN, request, pb.TxnResponse, repeatable=True)
        if not answer.succeeded:
            raise CallError(Code.FAILED_PRECONDITION, "it is not our turn any more")

    async def __aenter__(self) -> Self:
        await self.take(self._timeout)
        return self

    async def __aexit__(self, *fault: Any) -> None:
        await self._let_go().__aexit__(*fault)

    def again(self) -> Self:
        """Another one of the same kind, for who decorates a function with it."""
        ttl_seconds, on_lost = self._lease_options
        name = self._prefix[:-1]
        return type(self)(self._cluster, name, self._value, ttl_seconds, timeout=self._timeout, on_lost=on_lost)

    def _new_lease(self) -> AsyncLease:
        ttl_seconds, on_lost = self._lease_options
        if on_lost is None:
            return AsyncLease(self._cluster, ttl_seconds)

        async def tell() -> None:
            """What is released in there is this lease, whoever may have the turn by now."""
            caller = self._cluster.link.caller()
            with self._change:
                self._takers[caller] = lease
            try:
                await call_back(on_lost)
            finally:
                with self._change:
                    self._takers.pop(caller, None)

        lease = AsyncLease(self._cluster, ttl_seconds, on_lost=tell)
        return lease

    async def _join(self, key: bytes, lease: AsyncLease) -> int:
        request = concurrency.enter(key, self._value, lease.id)
        return concurrency.create_revision_of(await self._cluster.call(_TXN, request, pb.TxnResponse, repeatable=True))

    async def _next_before(self, joined_at: int) -> tuple[bytes, int] | None:
        """(key, revision of the answer) of whoever is before us."""
        request = concurrency.last_before(self._prefix, joined_at)
        answer: Any = await self._cluster.call(_RANGE, request, pb.RangeResponse, repeatable=True)
        return (answer.kvs[0].key, answer.header.revision) if answer.kvs else None

    async def _wait_for_end(self, before: tuple[bytes, int], deadline: float, lease: AsyncLease) -> None:
        """Until who is before us may have left. Raises TimeoutError, and CallError when we are in the line no more."""
        key, revision = before
        feed = Feed(self._cluster, key, b"", revision + 1, filters=["NOPUT"])
        try:
            while (left := deadline - time.monotonic()) > 0:
                if not lease.is_alive:
                    raise _no_longer_in_line()
                with suppress(TimeoutError):
                    await feed.next(min(left, lease.remaining_seconds))
                    return
            raise TimeoutError("it was not our turn in time")
        except CompactedError:
            return  # nobody can say any more when it was: who is before us now is asked anew
        finally:
            feed.close()

    async def _is_there(self, key: bytes, joined_at: int) -> bool:
        answer: Any = await self._cluster.call(_RANGE, pb.RangeRequest(key=key), pb.RangeResponse, repeatable=True)
        return bool(answer.kvs) and answer.kvs[0].create_revision == joined_at


def _no_longer_in_line() -> CallError:
    return CallError(Code.NOT_FOUND, "the lease ended while waiting in line")


#: All there are.
_turns: Final[weakref.WeakSet[AsyncClaim]] = weakref.WeakSet()


def _leave_all_to_parent() -> None:
    for turn in list(_turns):
        turn._leave_to_parent()


os.register_at_fork(after_in_child=_leave_all_to_parent)


class AsyncLock(AsyncClaim):
    """A lock that one program holds at a time."""


class AsyncLeadership(AsyncClaim):
    """The leadership of an election; `change` says something else to those who look who leads."""


async def first_in_line(cluster: Cluster, prefix: bytes, revision: int = 0) -> tuple[KeyValue | None, int]:
    """Whose turn it was at `revision` (0: now), and the revision of now."""
    request = concurrency.oldest(prefix)
    request.revision = revision
    answer: Any = await cluster.call(_RANGE, request, pb.RangeResponse, repeatable=True)
    return KeyValue.of(answer.kvs[0]) if answer.kvs else None, answer.header.revision
