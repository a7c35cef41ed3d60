"""A work queue. `work_keys.py` lists its keys, and `work_waiting.py` has the worker behind `take`.

An item costs one transaction to put it, and one each to join the line, to take the item and to finish it.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import math
import os
from collections.abc import AsyncIterator
from operator import index
from time import monotonic, time_ns
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.cluster import Cluster, retry_backoff
from dualmode.client.core.logger import LOGGER, log_visibly
from dualmode.client.recipes.client_state import state_of
from dualmode.client.recipes.keeping import check_tls, may_pass
from dualmode.client.recipes.leases import GetCluster
from dualmode.client.recipes.work_clock import read_clock, seconds_until
from dualmode.client.recipes.work_entries import (
    QueueEntry,
    State,
    checked_state,
    count_items,
    id_of,
    is_unchanged,
    list_entries,
    purge_items,
    removal,
)
from dualmode.client.recipes.work_items import AsyncQueueItem
from dualmode.client.recipes.work_keys import IDS, QueueKeys
from dualmode.client.recipes.work_timers import checked_delay, forget_old_ids, remember_id, start_timer
from dualmode.client.recipes.work_waiting import Worker
from dualmode.client.status import CallError
from dualmode.client.transactions import Condition, Delete, Get, Key, Operation, Put, Txn, request_of
from dualmode.client.values import Text, as_bytes, checked_name, checked_ttl, deadline_of
from dualmode.errors import Code

_PRIORITIES: Final = range(-(2**31), 2**31)
#: Orders the items that this process prepares at one revision.
_PREPARED: Final = itertools.count()


class AsyncQueue:
    """A distributed work queue, created by `queue()`. Threads and tasks may share it.

    Items are taken in order of priority, and then in the order in which their `put` calls were made. A worker holds an
    item until it finishes or releases it, or until its lease expires. A worker that dies while it waits delays
    one item by up to the TTL.

    The queue's keys are below `NAME/queue/`, which is all that a role needs to read and write. A few remain when the
    queue is empty.
    """

    def __init__(self, get_cluster: GetCluster, name: Text, ttl_seconds: float, max_attempts: int | None) -> None:
        if max_attempts is not None and index(max_attempts) < 1:
            raise ValueError(f"max_attempts must be a positive integer or None, not {max_attempts!r}")
        self._max_attempts = max_attempts or math.inf
        self._get_cluster = get_cluster
        self._keys = QueueKeys(checked_name(name))
        self._ttl_seconds = checked_ttl(ttl_seconds)
        #: The highest position that this object has used.
        self._position = 0

    def __repr__(self) -> str:
        return f"<dualmode.{type(self).__name__} {self._keys.label!r}>"

    async def put(
        self,
        value: Text,
        *,
        priority: int = 0,
        delay: float = 0,
        id: Text | None = None,  # noqa: A002
        timeout: float | None = None,
    ) -> bool:
        """Add an item, and return whether it was added. Items with a lower `priority` are taken first.

        With `delay`, no worker gets the item until that many seconds have passed, as the cluster measures them. It is
        rounded up, and may be up to a year.

        With `id`, it adds nothing and returns False while the queue remembers that ID, even if the item is finished.
        The queue remembers an ID for at least 5 minutes, and for longer if no worker runs. So give each item its own.

        Raises UnknownOutcomeError if the item may have been added. After any other EtcdError it was not.
        """
        value, cluster, keys, rank = as_bytes(value), self._get_cluster(), self._keys, _rank(priority)
        if delay != 0 or id is not None:
            deadline = cluster.deadline(timeout)
            adding = await self.prepare(value, priority=priority, delay=delay, id=id, timeout=timeout)
            return (await cluster.transact(adding.message.request_txn, seconds_until(deadline))).succeeded
        deadline = cluster.deadline(timeout)

        def insertion(position: int) -> tuple[Condition, list[Operation], Put]:
            self._position = position = max(position, self._position + 1)
            item = keys.item(b"%08x-%016x-%s" % (rank, position, os.urandom(8).hex().encode()))
            is_overtaken = Key(keys.tail).value > b"%016x" % (position - 1)
            puts: list[Operation] = [Put(item.entry, b""), Put(item.value, value)]
            return is_overtaken, puts, Put(keys.tail, b"%016x" % position)

        # The clock only proposes a position, which the tail must confirm. A wrong clock costs a second request.
        is_overtaken, puts, new_tail = insertion(time_ns())
        response = await cluster.transact(request_of(is_overtaken, [Get(keys.tail)], [*puts, new_tail]), timeout)
        if response.succeeded:
            # Whatever has moved the tail since then is concurrent with this call, so either order is right.
            is_overtaken, puts, new_tail = insertion(int(response.responses[0].response_range.kvs[0].value, 16) + 1)
            request = request_of((), [*puts, Txn(is_overtaken, [], [new_tail])], [])
            await cluster.transact(request, seconds_until(deadline))
        return True

    async def prepare(
        self,
        value: Text,
        *,
        priority: int = 0,
        delay: float = 0,
        id: Text | None = None,  # noqa: A002
        timeout: float | None = None,
    ) -> Txn:
        """Return an operation that adds an item as `put` does, for `transact`, `STM.include` or `QueueItem.finish`.

        The item's place in the queue, its delay and the 5 minutes of its `id` count from this call, so prepare an item
        just before you use it.

        The operation's response is false if nothing was added. Applying the operation again adds nothing while its item
        is in the queue. Once the item is finished, only an `id` prevents a duplicate.
        The cluster refuses a transaction that has two items with the same `id`.
        """
        value, cluster, keys, rank = as_bytes(value), self._get_cluster(), self._keys, _rank(priority)
        delay_seconds, deadline = checked_delay(delay), cluster.deadline(timeout)
        marker = None if id is None else IDS + hashlib.sha256(_checked_id(id)).hexdigest()[:32].encode()
        now_seconds, _ = await read_clock(cluster, keys, deadline) if delay_seconds or marker else (0, 0)
        # Two operations of one transaction cannot both move the tail. So the item follows the tail's item, and precedes
        # the next position, because "r" sorts after the digits of a random part.
        position, revision = await _read_tail(cluster, keys, deadline)
        order = (rank, position, revision, next(_PREPARED), os.urandom(8).hex().encode())
        item_id = b"%08x-%016x-r%016x%012x-%s" % order
        is_new, adding = [Key(keys.values + item_id).is_missing], list[Operation]([Put(keys.values + item_id, value)])
        if delay_seconds:
            adding += start_timer(keys, now_seconds, delay_seconds, item_id, b"")
        else:
            adding.append(Put(keys.items + item_id, b""))
        if marker:
            await forget_old_ids(cluster, keys, state_of(cluster).hints(keys.line), now_seconds, marker, deadline)
            is_new.append(Key(keys.prefix + marker).is_missing)
            adding += remember_id(keys, now_seconds, marker)
        return Txn(is_new, adding)

    async def count(self, state: State | None = None, *, timeout: float | None = None) -> int:
        """Return the number of items that are "ready", "delayed" or "failed".

        Without a state, it counts all that are neither finished nor failed, including those that workers hold.
        """
        return await count_items(self._get_cluster(), self._keys, state, timeout)

    def entries(self, state: State, *, timeout: float | None = None) -> AsyncIterator[QueueEntry]:
        """Iterate over the items that are "ready", "delayed" or "failed", without taking them.

        Delayed items come in the order of their times, and others in the queue's order. `timeout` applies to each
        item. Raises CompactedError if the revision at which it has started is compacted meanwhile.
        """
        return list_entries(self._get_cluster(), self._keys, checked_state(state), timeout)

    async def requeue(self, entry: QueueEntry, *, timeout: float | None = None) -> bool:
        """Make a failed or delayed item ready, at its place in the queue. Its attempts count from 0 again.

        Return False if it is no longer in that state. Raises ValueError for an entry that is already ready.
        """
        state, key = entry.state, entry.key
        if state == "ready":
            raise ValueError("only a failed or delayed item can be requeued, and this one is ready")
        moving: list[Operation] = [Delete(key), Put(self._keys.items + id_of(self._keys, state, key), b"")]
        request = request_of(is_unchanged(self._keys, state, key), moving, [])
        return (await self._get_cluster().transact(request, timeout)).succeeded

    async def remove(self, entry: QueueEntry, *, timeout: float | None = None) -> bool:
        """Delete an item. Return False if it is no longer in the state in which it was listed."""
        request = removal(self._keys, entry.state, entry.key).message.request_txn
        return (await self._get_cluster().transact(request, timeout)).succeeded

    async def purge(self, state: State, *, timeout: float | None = None) -> int:
        """Delete the items that are "ready", "delayed" or "failed" now, and return their number.

        It works in batches, to each of which `timeout` applies. After any error, some items may have been deleted.
        The members' `--max-txn-ops` must be at least 66.
        """
        return await purge_items(self._get_cluster(), self._keys, checked_state(state), timeout)

    async def take(self, timeout: float | None = None) -> AsyncQueueItem | None:
        """Wait for an item and return it, or return None after `timeout` seconds. 0 does not wait.

        Workers are served in order of arrival. The wait lasts through outages, but raises EtcdError if one still lasts
        at the timeout, if the cluster refuses the client, or if the client is closed.
        """
        deadline, cluster, backoff = deadline_of(timeout), self._get_cluster(), retry_backoff()
        has_failed = False
        while True:
            try:
                item = await Worker(cluster, self._keys, self._ttl_seconds, self._max_attempts).take(deadline)
                if item is None or item.attempts <= self._max_attempts:
                    return item
                await item._fail_unseen()
                continue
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


async def _read_tail(cluster: Cluster, keys: QueueKeys, deadline: float) -> tuple[int, int]:
    """Return the position of a prepared item, and the revision that orders it among the others at that position.

    The items of an import have the revisions of another cluster. So a tail that may have just been imported, because it
    was written only once, is moved first. A missing tail is created, so that an export has it.
    """
    while True:
        found = await cluster.read(pb.RangeRequest(key=keys.tail), seconds_until(deadline))
        tail = found.kvs[0] if found.kvs else mvccpb.KeyValue(value=b"0")
        position = int(tail.value, 16)
        if tail.version > 1:
            return position, found.header.revision
        is_same = Key(keys.tail).mod_revision == tail.mod_revision
        moving = request_of(is_same, [Put(keys.tail, b"%016x" % (position + 1))], [])
        await cluster.transact(moving, seconds_until(deadline), repeatable=True)


def _rank(priority: int) -> int:
    if index(priority) not in _PRIORITIES:
        raise ValueError(f"priority must be an integer of 32 bits, not {priority!r}")
    return index(priority) - _PRIORITIES.start


def _checked_id(item_id: Text) -> bytes:
    if not (found := as_bytes(item_id)):  # A missing form field would make all items duplicates.
        raise ValueError("id must not be empty; pass None for an item without one")
    return found
