"""Locks, elections, semaphores and read-write locks. They differ only in which keys of the queue a contender waits for.

A holder learns of its loss in three independent ways: its lease cannot be renewed, a watch reports that its key was
deleted, or a periodic linearizable read fails to confirm the key within one TTL.
"""

from __future__ import annotations

import copy
import math
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from time import monotonic
from typing import Any, Final, Self

from dualmode.api import concurrency, mvccpb
from dualmode.api import etcdserverpb as pb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.link import on_fork
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.renewals import now
from dualmode.client.core.watching import Feed
from dualmode.client.recipes import queue
from dualmode.client.recipes.leases import (
    RENEWALS_PER_TTL,
    RETRY_SECONDS,
    Arguments,
    AsyncLease,
    GetCluster,
    Grant,
    OnLost,
    Result,
    call_back,
    decorate,
)
from dualmode.client.status import CallError, CompactedError
from dualmode.client.transactions import Condition, Key, Put, request_of
from dualmode.client.values import Text, as_bytes
from dualmode.errors import Code

#: A create revision that no key has. Missing keys compare as 0.
_NEVER: Final = -1
#: The least time for each call of an acquisition, however short the caller's timeout for waiting is.
_SHORTEST_CALL_SECONDS: Final = 2.0
#: A lock that is released sooner than this never opens a watch on its key.
_WATCH_DELAY_SECONDS: Final = 0.1
_READER_SUFFIX: Final = b".read"


class AsyncClaim:
    """A claim on a name, which is the common base of locks, leaderships and semaphores.

    A `with` block, or each call of a function that it decorates, acquires it on entry and releases it on exit. Threads
    and tasks that share one object take turns with it.
    """

    #: How many holders there may be at a time.
    _limit = 1
    _key_suffix = b""
    _ignores_values = True

    def __init__(
        self,
        get_cluster: GetCluster,
        name: Text,
        value: Text,
        ttl_seconds: float,
        *,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        self._get_cluster = get_cluster
        self._name = as_bytes(name)
        self._prefix = concurrency.prefix_of(self._name)
        self._value = as_bytes(value)
        self._ttl_seconds = ttl_seconds
        self._timeout = timeout
        self._on_lost = on_lost
        self._reset()

    def _reset(self) -> None:
        self._lease = self._new_lease()
        self._key, self._revision = b"", 0
        #: Thread or task -> its lease. One that has lost the claim must not release it for the next.
        self._takers: dict[object, AsyncLease] = {}
        #: Guards the attributes above.
        self._mutex = threading.Lock()
        _CLAIMS.add(self)

    def _after_fork(self) -> None:
        """Make a forked child wait for its parent like any other process. It may still use the parent's `condition`."""
        self._takers = {}
        self._mutex = threading.Lock()

    def __repr__(self) -> str:
        name = self._name.decode(errors="replace")
        return f"<dualmode.{type(self).__name__} {name!r}, {'held' if self.is_held else 'not held'}>"

    @property
    def lease(self) -> AsyncLease:
        """The lease that releases the claim if the program dies."""
        return self._lease

    @property
    def key(self) -> bytes:
        """The holder's key in the queue."""
        return self._key

    @property
    def revision(self) -> int:
        """The create revision of `key`, or 0 if not acquired. It grows with each holder: use it as a fencing token."""
        return self._revision

    @property
    def is_held(self) -> bool:
        """Whether the claim is held. It turns False before the lease expires, and within one TTL of any other loss."""
        return self._revision > 0 and self._lease.is_alive

    @property
    def condition(self) -> Condition:
        """A condition for `transact` that is true only while the claim is held, regardless of clocks and pauses."""
        return Key(self._key or self._prefix).create_revision == (self._revision or _NEVER)

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Wait for the claim and return True, or return False after `timeout` seconds (None or -1: no limit).

        With `blocking=False` it does not wait. Raises EtcdError (NOT_FOUND) if the lease is lost while waiting, and
        RuntimeError if the caller already holds this object.
        """
        try:
            await self.take(timeout if blocking else 0)
        except TimeoutError:
            return False
        return True

    async def take(self, timeout: float | None = None) -> None:
        """Acquire the claim as `acquire` does, but raise TimeoutError instead of returning False."""
        cluster = self._get_cluster()
        deadline = math.inf if timeout is None or timeout == -1 else monotonic() + timeout

        def call_seconds() -> float:
            if timeout == 0:
                return cluster.timeout
            return min(cluster.timeout, max(deadline - monotonic(), _SHORTEST_CALL_SECONDS))

        lease = await self._wait_for_local_takers(deadline)
        try:
            await lease.grant(timeout=call_seconds())
        except BaseException:
            self._disown().let_go()
            raise
        try:
            await self._wait_in_queue(lease, deadline, call_seconds)
        except BaseException:
            await self._disown().give_up()  # otherwise later contenders would wait for the lease to expire
            raise

    async def release(self, *, timeout: float | None = None) -> None:
        """Release the claim. If this raises EtcdError, the claim is released when its lease expires."""
        await self._disown().revoke(timeout=timeout)

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the claim is lost and return True. Return False if it is released first or `timeout` passes."""
        return await self._lease.wait_lost(timeout)

    def again(self) -> Self:
        """Return a new object with the same name and settings, which is acquired independently of this one."""
        other = copy.copy(self)
        other._reset()
        return other

    async def __aenter__(self) -> Self:
        await self.take(self._timeout)
        return self

    async def __aexit__(self, *exception: Any) -> None:
        await self._disown().__aexit__(*exception)

    def __call__(
        self, function: Callable[Arguments, Awaitable[Result]]
    ) -> Callable[Arguments, Coroutine[Any, Any, Result]]:
        return decorate(function, self.again)

    def _waits_for(self, earlier: mvccpb.KeyValue) -> bool:
        """Return whether a key ahead in the queue counts against the limit."""
        return True

    async def _wait_for_local_takers(self, deadline: float) -> AsyncLease:
        """Wait until no other thread or task uses this object, and return the caller's new lease."""
        cluster = self._get_cluster()
        caller, lease = cluster.link.caller(), self._new_lease()
        lease._current()
        while True:
            with self._mutex:
                other = self._lease._grant
                is_over = other is None or other.ended.is_set() or (other.is_granted and not other.remaining_seconds)
                if other is None or is_over or not self._takers:
                    self._revision = 0
                    self._lease = self._takers[caller] = lease
                    return lease
                if self._revision and self._takers.get(caller) is self._lease:
                    raise RuntimeError(f"the caller already holds {self!r}, which is not reentrant")
            if (seconds := deadline - monotonic()) <= 0:
                raise self._timed_out()
            if other.cluster is cluster:
                await other.ended.wait(min(seconds, max(self._ttl_seconds, 1)))
            else:  # its flag belongs to another event loop
                await cluster.link.pause(min(seconds, RETRY_SECONDS))

    def _disown(self) -> AsyncLease:
        """Return the lease to revoke: the caller's own, or the current one if another thread or task acquired it."""
        with self._mutex:
            grant = self._lease._grant
            link = (self._get_cluster() if grant is None else grant.cluster).link
            lease = self._takers.pop(link.caller(), None)
            if lease is None:
                lease = self._lease
                self._takers = {caller: other for caller, other in self._takers.items() if other is not lease}
            if lease is self._lease:
                self._revision = 0
            return lease

    async def _wait_in_queue(self, lease: AsyncLease, deadline: float, call_seconds: Callable[[], float]) -> None:
        grant = lease._current()
        cluster = grant.cluster
        key = concurrency.key_of(self._name, lease.id) + self._key_suffix
        joined_at = await queue.join(cluster, key, self._value, lease.id, call_seconds())
        while True:
            read_at = now()
            blockers, revision = await queue.ahead(
                cluster,
                self._prefix,
                key,
                joined_at,
                self._limit,
                self._waits_for,
                self._ignores_values,
                call_seconds(),
            )
            if not lease.is_alive:
                raise queue.left_queue()
            if len(blockers) < self._limit:
                break
            await self._wait_for_deletion(grant, blockers, revision, deadline)
        with self._mutex:
            if lease is not self._lease:
                raise queue.left_queue()
            grant.confirmed_until = read_at + lease.ttl_seconds
            self._key, self._revision = key, joined_at
        guard = _KeyGuard(grant, lease.ttl_seconds, key, joined_at, revision)
        cluster.link.start(guard.run, grant.stop)

    async def _wait_for_deletion(
        self, grant: Grant, blockers: list[mvccpb.KeyValue], revision: int, deadline: float
    ) -> None:
        """Wait until the queue may have advanced. It is read again at least once per TTL, whatever the watch does."""
        if (seconds := deadline - monotonic()) <= 0:
            raise self._timed_out()
        first, end = (blockers[0].key, b"") if len(blockers) == 1 else (self._prefix, prefix_end(self._prefix))
        feed = Feed(grant.cluster, first, end, revision + 1, filters=["NOPUT"])
        try:
            await feed.next(min(seconds, grant.remaining_seconds))
        except CompactedError:
            pass
        except TimeoutError:
            if monotonic() >= deadline:
                raise self._timed_out() from None
        finally:
            feed.close()

    def _timed_out(self) -> TimeoutError:
        return TimeoutError(f"timed out waiting for {self._name.decode(errors='replace')!r}")

    def _new_lease(self) -> AsyncLease:
        on_lost = self._on_lost
        if on_lost is None:
            return AsyncLease(self._get_cluster, self._ttl_seconds)

        async def report() -> None:
            """Run the callback as the taker of the lost lease, so that `release` there cannot affect a new holder."""
            caller = lease._current().cluster.link.caller()
            with self._mutex:
                self._takers[caller] = lease
            try:
                await call_back(on_lost)
            finally:
                with self._mutex:
                    self._takers.pop(caller, None)

        lease = AsyncLease(self._get_cluster, self._ttl_seconds, on_lost=report)
        return lease


_CLAIMS: Final[weakref.WeakSet[AsyncClaim]] = weakref.WeakSet()
on_fork(_CLAIMS, AsyncClaim._after_fork)


class _KeyGuard:
    """The background job that notices when a holder's key is deleted while its lease lives on."""

    def __init__(self, grant: Grant, ttl_seconds: int, key: bytes, create_revision: int, revision: int) -> None:
        """The key is known to have existed at `revision`."""
        self._grant = grant
        self._ttl_seconds = ttl_seconds
        self._interval_seconds = ttl_seconds / RENEWALS_PER_TTL
        self._key = key
        self._create_revision = create_revision
        self._revision = revision
        self._feed: Feed | None = None

    async def run(self) -> None:
        """Watch and confirm the key until the claim ends. If this job stalls, `confirmed_until` ends the claim."""
        grant = self._grant
        if await grant.stop.wait(_WATCH_DELAY_SECONDS):
            return
        try:
            while not grant.stop.is_set():
                due_at = grant.confirmed_until - self._ttl_seconds + self._interval_seconds
                if not await (self._watch(due_at) if now() < due_at else self._confirm()):
                    break
            else:
                return
        finally:
            if self._feed is not None:
                self._feed.close()
        if not grant.ended.is_set():
            await grant.lose(f"the key {self._key.decode(errors='replace')!r} was deleted")

    async def _watch(self, until: float) -> bool:
        """Return False as soon as the key is deleted, and True otherwise."""
        if self._feed is None:
            self._feed = Feed(self._grant.cluster, self._key, b"", self._revision + 1, filters=["NOPUT"])
        try:
            return await self._feed.next(until - now()) is None
        except TimeoutError:
            return True
        except Exception as error:
            LOGGER.info("could not watch the key of lease %x, relying on reads: %s", self._grant.id, error)
            self._feed.close()
            self._feed = None
            await self._grant.stop.wait(until - now())
            return True

    async def _confirm(self) -> bool:
        """Read the key, and return False if it is gone."""
        grant, sent_at = self._grant, now()
        try:
            response: pb.RangeResponse = await grant.cluster.call(
                "/etcdserverpb.KV/Range",
                pb.RangeRequest(key=self._key, keys_only=True),
                pb.RangeResponse,
                repeatable=True,
                timeout=self._interval_seconds,
                needs_leader=True,
            )
        except Exception as error:
            LOGGER.info("could not confirm the key of lease %x: %s", grant.id, error)
            # An overloaded member refuses reads but keeps serving renewals and watches, so the claim is kept.
            if not isinstance(error, CallError) or error.code != Code.RESOURCE_EXHAUSTED:
                await grant.stop.wait(RETRY_SECONDS)
                return True
        else:
            if not response.kvs or response.kvs[0].create_revision != self._create_revision:
                return False
            self._revision = response.header.revision
        if grant.remaining_seconds:  # a claim that the program has seen expire must not come back to life
            grant.confirmed_until = sent_at + self._ttl_seconds
        else:
            await grant.stop.wait(RETRY_SECONDS)
        return True


class _AsyncExclusiveClaim(AsyncClaim):
    """A claim with one holder, whose value others can read."""

    async def proclaim(self, value: Text, *, timeout: float | None = None) -> None:
        """Update the holder's value. Raises EtcdError (FAILED_PRECONDITION) if the claim is not held."""
        request = request_of(self.condition, [Put(self._key or self._prefix, value, lease=self._lease.id)], [])
        response = await self._get_cluster().call(
            "/etcdserverpb.KV/Txn", request, pb.TxnResponse, repeatable=True, timeout=timeout, needs_leader=True
        )
        if not response.succeeded:
            raise CallError(Code.FAILED_PRECONDITION, f"cannot update the value of {self!r}: it was lost or released")

    change = proclaim
    resign = leave = AsyncClaim.release
    is_ours = AsyncClaim.is_held


class AsyncLock(_AsyncExclusiveClaim):
    """A distributed mutex, created by `lock()`. It is compatible with `etcdctl lock` and Go's `concurrency.Mutex`.

    A `with` block, or each call of a function that it decorates, acquires it on entry and releases it on exit. Threads
    and tasks that share one object take turns with it.
    """


class AsyncLeadership(_AsyncExclusiveClaim):
    """The leadership of an election, created by `campaign()`. It works like a lock whose value observers can read."""


class AsyncSemaphore(AsyncClaim):
    """One permit of a distributed semaphore, created by `semaphore()`. It is used like a lock."""

    _ignores_values = False

    def __init__(
        self,
        get_cluster: GetCluster,
        name: Text,
        limit: int,
        ttl_seconds: float,
        *,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        if isinstance(limit, bool) or not isinstance(limit, int) or limit < 1:
            raise ValueError(f"the limit of a semaphore must be a positive integer, not {limit!r}")
        super().__init__(get_cluster, name, f"limit={limit}", ttl_seconds, timeout=timeout, on_lost=on_lost)
        self._limit = limit

    def _waits_for(self, earlier: mvccpb.KeyValue) -> bool:
        if earlier.value != self._value:
            theirs = earlier.value.decode(errors="replace") or "a lock"
            raise ValueError(f"cannot acquire {self!r} with limit={self._limit}: another client uses it with {theirs}")
        return True


class AsyncReadLock(AsyncLock):
    """The shared side of a read-write lock. It waits only for the writers ahead of it."""

    _key_suffix = _READER_SUFFIX

    def _waits_for(self, earlier: mvccpb.KeyValue) -> bool:
        return not earlier.key.endswith(_READER_SUFFIX)


class AsyncReadWriteLock:
    """A distributed lock for many readers or one writer, created by `read_write_lock()`.

    Requests are served in order of arrival, so readers cannot starve a writer. A read lock cannot be upgraded.
    """

    def __init__(
        self,
        get_cluster: GetCluster,
        name: Text,
        ttl_seconds: float,
        *,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        self._read = AsyncReadLock(get_cluster, name, b"", ttl_seconds, timeout=timeout, on_lost=on_lost)
        self._write = AsyncLock(get_cluster, name, b"", ttl_seconds, timeout=timeout, on_lost=on_lost)

    def read(self) -> AsyncLock:
        """Return a new, unacquired lock that is shared with other readers."""
        return self._read.again()

    def write(self) -> AsyncLock:
        """Return a new, unacquired lock that excludes all readers and writers."""
        return self._write.again()
