"""A work queue. `work_line.py` decides which item a worker takes, and `work_items.py` has the keys and the handle.

An item costs one transaction to put it, and one each to join the line, to take the item and to finish it. A worker
that finds no item also opens a watch.

No write of a waiting worker is repeated. After a failure it revokes its lease, which removes what it has written and
rejects what is still in flight, and starts again with another.
"""

from __future__ import annotations

import logging
import os
from functools import lru_cache
from operator import index
from time import monotonic, time_ns
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster, retry_backoff
from dualmode.client.core.endpoints import call_seconds
from dualmode.client.core.logger import LOGGER, log_visibly
from dualmode.client.core.watching import RevisionFeed
from dualmode.client.recipes.commits import SHORTEST_ATTEMPT_SECONDS, commit
from dualmode.client.recipes.keeping import attempt_seconds, check_tls, may_pass
from dualmode.client.recipes.leases import AsyncLease, GetCluster
from dualmode.client.recipes.paging import Pages
from dualmode.client.recipes.queue import left_queue
from dualmode.client.recipes.spare_leases import SpareLeases
from dualmode.client.recipes.work_items import AsyncQueueItem, QueueKeys, Taken
from dualmode.client.recipes.work_line import IDLE, ITEMS, WorkLine
from dualmode.client.status import CallError, closed, is_revision_gone
from dualmode.client.transactions import Condition, Delete, Get, Key, Operation, Put, Txn, request_of
from dualmode.client.values import Text, as_bytes, checked_name, checked_ttl, deadline_of
from dualmode.errors import Code

_PRIORITIES: Final = range(-(2**31), 2**31)
#: A worker that joins the line reads this many keys, and two for each worker that was in the line the last time.
_FIRST_PAGE_KEYS: Final = 16
_LATER_PAGE_KEYS: Final = 256


class _Hints:
    """What this process has last seen of a queue's line. Wrong hints cost only further requests."""

    def __init__(self) -> None:
        self.worker_count = 0
        #: A key that is a few hundred items into a long line, where a worker stops reading unless it needs more. A
        #: server counts every key of a range, whatever its limit, so an open end would cost as much as the backlog.
        self.horizon: bytes | None = None


@lru_cache(maxsize=1024)
def _hints_of(namespace: bytes, line: bytes) -> _Hints:
    """Return the hints for a queue, which outlive its objects, because a program may create one for each item."""
    return _Hints()


class AsyncQueue:
    """A distributed work queue, created by `queue()`. Threads and tasks may share it.

    Items are taken in order of priority, and then in the order in which their `put` calls were made. A worker holds an
    item until it finishes or releases it, or until its lease expires. A worker that dies while it waits delays
    one item by up to the TTL. The queue's keys are below `NAME/queue/`, and one remains when it is empty.
    """

    def __init__(self, get_cluster: GetCluster, name: Text, ttl_seconds: float) -> None:
        self._get_cluster = get_cluster
        self._keys = QueueKeys(checked_name(name))
        self._ttl_seconds = checked_ttl(ttl_seconds)
        #: The highest position that this object has used.
        self._position = 0

    def __repr__(self) -> str:
        return f"<dualmode.{type(self).__name__} {self._keys.label!r}>"

    async def put(self, value: Text, *, priority: int = 0, timeout: float | None = None) -> None:
        """Add an item. Items with a lower `priority` are taken first.

        Raises UnknownOutcomeError if the item may have been added. After any other EtcdError it was not.
        """
        value, cluster = as_bytes(value), self._get_cluster()
        if index(priority) not in _PRIORITIES:
            raise ValueError(f"priority must be an integer of 32 bits, not {priority!r}")
        keys, rank = self._keys, index(priority) - _PRIORITIES.start
        deadline = monotonic() + (cluster.timeout if timeout is None else call_seconds(timeout))

        def insertion(position: int) -> tuple[Condition, list[Operation], Put]:
            self._position = position = max(position, self._position + 1)
            item_id = b"%08x-%016x-%s" % (rank, position, os.urandom(8).hex().encode())
            is_overtaken = Key(keys.tail).value > b"%016x" % (position - 1)
            puts: list[Operation] = [Put(keys.item(item_id), b""), Put(keys.value(item_id), value)]
            return is_overtaken, puts, Put(keys.tail, b"%016x" % position)

        # The clock only proposes a position, which the tail must confirm. A wrong clock costs a second request.
        is_overtaken, puts, new_tail = insertion(time_ns())
        response = await commit(cluster, request_of(is_overtaken, [Get(keys.tail)], [*puts, new_tail]), timeout)
        if response.succeeded:
            # Whatever has moved the tail since then is concurrent with this call, so either order is right.
            is_overtaken, puts, new_tail = insertion(int(response.responses[0].response_range.kvs[0].value, 16) + 1)
            request = request_of((), [*puts, Txn(is_overtaken, [], [new_tail])], [])
            await commit(cluster, request, max(deadline - monotonic(), SHORTEST_ATTEMPT_SECONDS))

    async def count(self, *, timeout: float | None = None) -> int:
        """Return the number of items that are not finished, including those that workers hold."""
        first = self._keys.line + ITEMS
        request = pb.RangeRequest(key=first, range_end=prefix_end(first), count_only=True)
        return (await self._get_cluster().read(request, timeout)).count

    async def take(self, timeout: float | None = None) -> AsyncQueueItem | None:
        """Wait for an item and return it, or return None after `timeout` seconds. 0 does not wait.

        Workers are served in order of arrival. The wait lasts through outages, but raises EtcdError if one still lasts
        at the timeout, if the cluster refuses the client, or if the client is closed.
        """
        deadline, cluster, backoff = deadline_of(timeout), self._get_cluster(), retry_backoff()
        has_failed = False
        while True:
            try:
                return await _Worker(cluster, self._keys, self._ttl_seconds).take(deadline)
            except CallError as error:
                if cluster.link.is_closed or not may_pass(error, cluster):
                    raise
                check_tls(cluster)
                message = f"taking an item from {self._keys.label!r} failed and is being retried: {error.message}"
                delay_seconds = backoff.next_delay_seconds()
                is_lease_lost = error.code == Code.NOT_FOUND  # which a new lease cures, even without time to wait
                if not is_lease_lost and monotonic() + delay_seconds >= deadline:
                    raise
                if has_failed:
                    LOGGER.info("%s", message)
                else:
                    log_visibly(logging.WARNING, message)
                has_failed = True
            await cluster.link.pause(delay_seconds)


class _Worker:
    """One wait in the line, under one lease."""

    _lease: AsyncLease

    def __init__(self, cluster: Cluster, keys: QueueKeys, ttl_seconds: int) -> None:
        self._hints = _hints_of(cluster.namespace, keys.line)
        self._cluster = cluster
        self._keys = keys
        self._spares = SpareLeases.of(cluster, ttl_seconds)
        self._call_seconds = attempt_seconds(cluster, ttl_seconds)

    @property
    def _own_key(self) -> bytes:
        return IDLE + b"%x" % self._lease.id

    async def take(self, deadline: float) -> AsyncQueueItem | None:
        """Return an item, or None if none is assigned to this worker by the deadline. Raises CallError."""
        self._lease = await self._spares.borrow(self._call_seconds)
        item = None
        try:
            pages = await self._join()
            while item is None:
                try:
                    if (item_id := await self._find_item(pages, deadline)) is None:
                        break
                    item = await self._claim(item_id)
                except CallError as error:
                    if not is_revision_gone(error):
                        raise
                pages = self._pages()
        except GeneratorExit:
            self._lease.let_go()
            raise
        except BaseException:
            await self._leave()
            raise
        if item is None:
            await self._leave()
        return item

    async def _leave(self) -> None:
        if not self._cluster.link.is_closed:
            await self._lease.give_up()

    def _pages(self) -> Pages:
        return Pages(self._cluster, self._keys.line, _LATER_PAGE_KEYS)

    async def _join(self) -> Pages:
        """Join the line and return its pages, the first of which the same transaction has read."""
        line, horizon, pages = self._keys.line, self._hints.horizon, self._pages()
        limit = _FIRST_PAGE_KEYS + 2 * self._hints.worker_count
        request = request_of((), [Put(line + self._own_key, b"", lease=self._lease)], [])
        read = pb.RangeRequest(key=line, range_end=horizon or prefix_end(line), limit=limit)
        request.success.append(pb.RequestOp(request_range=read))
        try:
            response = await commit(self._cluster, request, self._call_seconds)
        except CallError as error:
            if not error.was_applied:
                raise
            return pages  # The put was applied nevertheless.
        page = response.responses[1].response_range
        page.header.revision = response.header.revision
        pages.begin_with(page, horizon)
        return pages

    async def _find_item(self, pages: Pages, deadline: float) -> bytes | None:
        """Read the line, and follow it until it assigns an item to this worker or the deadline passes."""
        line, start, hints = WorkLine(self._own_key), len(self._keys.line), self._hints
        while pages.has_more:
            is_from_join = pages.is_prefetched
            page = await pages.read(self._call_seconds)
            for kv in page.kvs:
                line.put(kv.key[start:], kv.create_revision)
            if not is_from_join:
                hints.horizon = page.kvs[-1].key + b"\0" if page.more else None
            needs_horizon = is_from_join and page.count - len(page.kvs) > 2 * _LATER_PAGE_KEYS
            if line.is_enough and not needs_horizon:
                break
        hints.worker_count = line.worker_count
        if not line.has_own_key:
            raise left_queue()
        if (item_id := line.assign()) is not None or monotonic() >= deadline:
            return item_id
        return await self._follow(line, pages.revision, deadline)

    async def _follow(self, line: WorkLine, revision: int, deadline: float) -> bytes | None:
        prefix = self._keys.line
        feed = RevisionFeed(self._cluster, prefix, prefix_end(prefix), revision + 1, seen_revision=revision)
        try:
            while line.has_own_key and self._lease.is_alive:
                if (item_id := line.assign()) is not None or (seconds := deadline - monotonic()) <= 0:
                    return item_id
                try:
                    changes = await feed.next(min(seconds, self._lease.remaining_seconds))
                except TimeoutError:
                    continue
                if changes is None:
                    raise closed()
                for event in changes.events:
                    if event.is_delete:
                        line.delete(event.key[len(prefix) :])
                    else:
                        line.put(event.key[len(prefix) :], event.kv.create_revision)
        finally:
            feed.close()
        raise left_queue()

    async def _claim(self, item_id: bytes) -> AsyncQueueItem | None:
        """Take an item and leave the line. Return None if the item is no longer available."""
        keys, own_key = self._keys, self._keys.line + self._own_key
        entry, held = keys.item(item_id), keys.held(item_id)
        # The value is the only range, because a member's limits always allow a response with a single key.
        taking: list[Operation] = [Put(entry, b"", previous=True), Get(keys.value(item_id))]
        taking += [Put(held, b"", lease=self._lease), Delete(own_key)]
        request = request_of([Key(entry).exists, Key(held).is_missing], taking, [])
        response = await commit(self._cluster, request, self._call_seconds)
        if not response.succeeded:
            return None
        attempts = response.responses[0].response_put.prev_kv.version
        taken = Taken(item_id, response.responses[1].response_range.kvs[0].value, attempts, response.header.revision)
        return AsyncQueueItem(keys, taken, self._lease, self._spares)
