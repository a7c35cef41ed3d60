"""How a worker waits in the line of a work queue. `work_line.py` decides which item it takes.

A worker that finds no item opens a watch. Only the first few of those workers follow the whole line. Each of the others
*sleeps* until one of its nearest predecessors leaves, as the waiters of a lock do, and then reads the line again. A
predecessor in its own client wakes it and leaves it the watch. Any others may be dead, so it also reads periodically.

No write of a waiting worker is repeated. After a failure it revokes its lease, which removes what it has written and
rejects what is still in flight, and starts again with another.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import closing, suppress
from time import monotonic, time_ns
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster, jitter
from dualmode.client.core.watching import RevisionFeed
from dualmode.client.recipes.client_state import state_of
from dualmode.client.recipes.keeping import attempt_seconds
from dualmode.client.recipes.leases import Grant
from dualmode.client.recipes.paging import Pages
from dualmode.client.recipes.queue import left_queue
from dualmode.client.recipes.work_items import AsyncQueueItem
from dualmode.client.recipes.work_keys import QueueKeys
from dualmode.client.recipes.work_line import HELD, IDLE, ITEMS, WorkLine
from dualmode.client.recipes.work_timers import fire_timers, next_check_at
from dualmode.client.status import CallError, is_revision_gone
from dualmode.client.transactions import Delete, Get, Key, Operation, Put, Txn, request_of
from dualmode.client.values import KeyValue
from dualmode.errors import Code

#: A worker reads this many items beyond those that were taken the last time, and this many workers.
_FIRST_PAGE_KEYS: Final = 8
_LATER_PAGE_KEYS: Final = 256
#: A worker sleeps if this many workers ahead of it lack an item, and watches the nearest ones.
_AWAKE_WORKERS: Final = 4
#: If none of those is its own client's, all may be dead. It then sleeps for this long for each worker ahead of it.
#: So four or more dead workers in a row delay all items once, by this much each and by at most a third of the TTL.
_SLEEP_SECONDS: Final = 0.25


class Worker:
    """One wait in the line, under one lease."""

    _lease: Grant
    #: The watch of the line. It may be behind the latest read, and dropping it cancels it.
    _watch: RevisionFeed | None = None
    #: The sleeper that inherits the watch.
    _heir: Worker | None = None
    #: The first reminder of the timers, as last read.
    _reminder: mvccpb.KeyValue | None = None
    #: Whether it has fired timers since it last looked for an item. It alternates, so that neither starves the other.
    _has_fired = False

    def __init__(self, cluster: Cluster, keys: QueueKeys, ttl_seconds: int, max_attempts: float) -> None:
        state = state_of(cluster)
        self._hints, self._spares = state.hints(keys.line), state.spare_leases(ttl_seconds)
        self._cluster, self._own_workers = cluster, state.workers
        self._keys, self._max_attempts = keys, max_attempts
        self._call_seconds = attempt_seconds(cluster, ttl_seconds)
        self._own_key, self._has_removed_orphan, self._has_left = b"", False, cluster.link.flag()

    async def take(self, deadline: float) -> AsyncQueueItem | None:
        """Return an item, or None if none is assigned to this worker by the deadline. Raises CallError."""
        self._lease = await self._spares.borrow(self._cluster, self._call_seconds)
        item, is_abandoned = None, False
        try:
            while item is None:
                if not self._lease.is_alive:
                    raise left_queue()
                try:
                    if (item_id := await self._find_item(deadline)) is None:
                        break
                    item = await self._claim(item_id, deadline) if item_id else None
                except CallError as error:
                    if not is_revision_gone(error):
                        raise
                    self._watch = None
        except GeneratorExit:
            self._lease.let_go()
            is_abandoned = True
            raise
        finally:
            if item and (heir := self._heir) and not heir._has_left.is_set():
                heir._watch = self._watch
            elif self._watch:
                self._watch.close()
            self._watch = self._heir = None
            self._own_workers.pop(self._own_key, None)
            with suppress(RuntimeError):  # Its event loop has ended.
                self._has_left.set()
            if item is None and not (is_abandoned or self._cluster.link.is_closed):
                await self._lease.give_up()
        return item

    async def _open_line(self) -> tuple[Pages, Pages, Pages]:
        """Join the line unless that has happened, and return the pages of workers ahead, held items and all items."""
        prefix, request = self._keys.line, pb.TxnRequest()
        workers, held, items = (Pages(self._cluster, prefix + kind, _LATER_PAGE_KEYS) for kind in (IDLE, HELD, ITEMS))
        held.request.key, self._reminder = self._keys.due, None
        if self._own_key:
            workers.request.key = self._own_key
        else:  # Later workers sort first, so a worker's predecessors follow its key. A wrong clock only costs requests.
            self._own_key = prefix + IDLE + b"%016x-%x" % (2**64 - 1 - time_ns(), self._lease.id)
            self._own_workers[self._own_key] = self
            request.success.append(Put(self._own_key, b"", lease=self._lease.id).message)
        first_items = _FIRST_PAGE_KEYS + self._hints.taken_count
        reads = (workers, _FIRST_PAGE_KEYS, None), (held, 0, None), (items, first_items, self._hints.horizon)
        for pages, limit, end in reads:
            read = request.success.add().request_range
            read.key, read.range_end, read.limit = pages.request.key, end or pages.request.range_end, limit
        try:
            response = await self._cluster.transact(request, self._call_seconds)
            for (pages, _, end), result in zip(reads, response.responses[-3:], strict=True):
                result.response_range.header.revision = response.header.revision
                pages.begin_with(result.response_range, end)
        except CallError as error:
            if not error.is_over_range_limit:
                raise
        return workers, held, items

    async def _read_page(self, line: WorkLine, kind: bytes, pages: Pages, revision: int) -> pb.RangeResponse:
        """Add the next page of a kind of key to `line`, and remove its orphans."""
        pages.request.revision, start = revision, len(self._keys.line + kind)
        page = await pages.read(self._call_seconds)
        while kind == HELD and page.kvs and page.kvs[0].key < self._keys.held:
            reminder = page.kvs.pop(0)
            self._reminder = self._reminder or reminder
        line.add(kind, {kv.key[start:]: kv.create_revision for kv in page.kvs})
        for kv in () if kind == ITEMS else page.kvs:
            if self._is_orphan(kv):
                await self._cluster.transact(request_of(Key(kv.key).lease == kv.lease, [Delete(kv.key)], []))
                self._has_removed_orphan = True
        return page

    async def _find_item(self, deadline: float) -> bytes | None:
        """Read the line and wait. Return this worker's item, b"" if it must read again, or None at the deadline."""
        (workers, held, items), hints = await self._open_line(), self._hints
        line, self._has_removed_orphan = WorkLine(self._own_key[len(self._keys.line) :]), False
        nearest = await self._read_page(line, IDLE, workers, 0)
        ahead_count, revision = max(nearest.count - 1, 0), workers.revision
        while held.has_more:
            hints.taken_count = (await self._read_page(line, HELD, held, revision)).count
        self._has_fired = not self._has_fired and monotonic() >= self._check_timers_at()
        if self._has_fired and self._reminder:
            await fire_timers(self._cluster, self._keys, hints, self._reminder, self._call_seconds)
            return b""
        page = await self._read_page(line, ITEMS, items, revision)
        needs_horizon = page.count - len(page.kvs) > 2 * _LATER_PAGE_KEYS
        while items.has_more and (needs_horizon or len(line.available) <= ahead_count):
            page, needs_horizon = await self._read_page(line, ITEMS, items, revision), False
            hints.horizon = page.kvs[-1].key + b"\0" if page.more else None
        if self._has_removed_orphan:
            return b""
        available = sorted(line.available)
        hints.taken_count += min(ahead_count, len(available))
        if len(available) > ahead_count:
            self._watch = None
            return available[ahead_count]
        if ahead_count - len(available) >= _AWAKE_WORKERS and (awaited := self._awaited(nearest.kvs)):
            self._watch = None
            if monotonic() >= deadline:
                return None
            if own := next(filter(None, (self._own_workers.get(kv.key) for kv in reversed(awaited))), None):
                await self._sleep_behind(own, revision, deadline)
                return b""
            deadline = min(deadline, monotonic() + min(_SLEEP_SECONDS * ahead_count, self._lease.ttl_seconds / 3))
            with closing(self._feed(awaited[0].key, awaited[-1].key + b"\0", revision, filters=["NOPUT"])) as feed:
                await self._lease.next_changes(feed, deadline)
            return b""
        while workers.has_more:
            await self._read_page(line, IDLE, workers, revision)
        return b"" if self._has_removed_orphan else await self._follow(line, revision, deadline)

    def _check_timers_at(self) -> float:
        return math.inf if self._reminder is None else next_check_at(self._keys, self._hints, self._reminder)

    async def _sleep_behind(self, own: Worker, revision: int, deadline: float) -> None:
        """Wait until a worker of this client leaves the line. Raises CallError if `revision` is gone.

        A restore ends every earlier revision, so one sleeper's read at its revision also answers for all later ones.
        """
        own._heir, hints, period_seconds = self, self._hints, self._lease.ttl_seconds / 3
        # The jitter keeps workers that have started together from all reading before the first has a response.
        while not await own._has_left.wait(min(deadline - monotonic(), period_seconds * (1 + jitter()) / 2)):
            if (now := monotonic()) >= deadline or not self._lease.is_alive:
                return
            valid_revision, valid_at = hints.valid
            if valid_revision > revision or now > valid_at + period_seconds:
                try:
                    await self._cluster.read(pb.RangeRequest(key=self._own_key, revision=revision), self._call_seconds)
                except CallError as error:
                    if not error.is_outage:
                        raise
                else:
                    hints.valid = revision, now

    def _is_orphan(self, kv: mvccpb.KeyValue | KeyValue) -> bool:
        """Return whether a key stands for no worker: an import has dropped its lease, or a restore has revived it."""
        return kv.lease in (0, self._lease.id) and kv.key != self._own_key and not kv.key.startswith(self._keys.items)

    def _awaited(self, workers: Sequence[mvccpb.KeyValue]) -> list[mvccpb.KeyValue]:
        """Return the nearest workers that have joined before this one, or none if there are too few or it has left."""
        joined_at = next((kv.create_revision for kv in workers if kv.key == self._own_key), 0)
        earlier = [kv for kv in workers if kv.create_revision < joined_at][:_AWAKE_WORKERS]
        return earlier if len(earlier) == _AWAKE_WORKERS else []

    async def _follow(self, line: WorkLine, revision: int, deadline: float) -> bytes | None:
        prefix = self._keys.line
        feed = self._watch = self._watch or self._feed(prefix, prefix_end(prefix), revision)
        while line.has_own_key and self._lease.is_alive:
            if (item_id := line.assign()) is not None:
                return item_id
            if (now := monotonic()) >= (check_at := self._check_timers_at()):
                return b""
            if now >= deadline:
                return None
            changes = await self._lease.next_changes(feed, min(deadline, check_at))
            for is_delete, kv, _ in changes.events if changes and changes.revision > revision else ():
                if not is_delete and self._is_orphan(kv):  # A new reminder has no lease either.
                    return b""
                line.change(kv.key[len(prefix) :], 0 if is_delete else kv.create_revision)
        raise left_queue()

    def _feed(self, first: bytes, end: bytes, revision: int, **fields: object) -> RevisionFeed:
        return RevisionFeed(self._cluster, first, end, revision + 1, seen_revision=revision, **fields)

    async def _claim(self, item_id: bytes, deadline: float) -> AsyncQueueItem | None:
        """Take an item and leave the line. Return None if the item is not available."""
        entry, held, value = self._keys.item(item_id)
        # The value is the only range, because a member's limits always allow a response with a single key.
        taking: list[Operation] = [Put(entry, b"", previous=True), Get(value)]
        taking[0].message.request_put.ignore_value = True
        taking += [Put(held, b"", lease=self._lease.id), Delete(self._own_key)]
        is_free = [Key(entry).exists, Key(held).is_missing]
        request = request_of([*is_free, Key(value).exists], taking, [Txn(is_free)])
        response = await self._cluster.transact(request, self._call_seconds)
        if response.succeeded:
            return AsyncQueueItem(self._keys, item_id, response, self._lease, self._spares, self._max_attempts)
        if not response.responses[0].response_txn.succeeded:
            return None
        with closing(self._feed(value, b"", response.header.revision)) as feed:  # An import writes the values last.
            if await self._lease.next_changes(feed, min(deadline, monotonic() + self._cluster.timeout)):
                return None
        name = entry.decode(errors="replace")
        raise CallError(Code.FAILED_PRECONDITION, f"the item {name!r} has no value: complete its import, or delete it")
