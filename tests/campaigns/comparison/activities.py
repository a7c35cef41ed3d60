"""What applications do on a healthy cluster. Every call must succeed at its first attempt."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from random import Random
from statistics import median
from typing import Any, Final

from dualmode.api import etcdserverpb as pb
from tests.campaigns.comparison.clients import Client, Receive
from tests.campaigns.comparison.growth import check_growth
from tests.campaigns.comparison.outcomes import CallError
from tests.campaigns.comparison.site import Site
from tests.campaigns.comparison.timeouts import within
from tests.harness.costs import disk_mib, resident_mib

_KEYS_PER_TRANSACTION: Final = 120
_KEY_COUNT: Final = "etcd_debugging_mvcc_keys_total"
#: The time allowed for one small read that has no reason to wait. It is shorter than the servers' own timeouts.
PROMPT_SECONDS: Final = 5


def under(prefix: bytes) -> dict[str, bytes]:
    """Return the fields that select the keys with a prefix that ends in a slash."""
    return {"key": prefix, "range_end": prefix[:-1] + b"0"}


@asynccontextmanager
async def meanwhile(calls: Iterable[Coroutine[Any, Any, Any]]) -> AsyncIterator[None]:
    """Run `calls` until the block ends, and ignore their `CallError`s."""
    tasks = [asyncio.create_task(call) for call in calls]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError, CallError):
                await task


def _numbered(prefix: bytes, count: int) -> list[bytes]:
    return [prefix + b"%06d" % number for number in range(count)]


async def _fill(site: Site, writer: Client, keys: Sequence[bytes], **fields: Any) -> None:
    starts = iter(range(0, len(keys), _KEYS_PER_TRANSACTION))

    async def write() -> None:
        for start in starts:
            puts = [{"request_put": {"key": key, **fields}} for key in keys[start : start + _KEYS_PER_TRANSACTION]]
            await writer.call("Txn", success=puts)

    await site.together(write() for _ in range(8))


async def connected(site: Site, connect: Any, client: str, count: int) -> list[Client]:
    """Return clients that have each made a call, so that handshakes and logins are behind them."""
    clients, numbers = [], iter(range(count))

    async def add() -> None:
        for _ in numbers:
            clients.append(opened := await connect(client))
            await opened.call("Range", key=site.prefix)

    await site.together(add() for _ in range(32))
    if not clients:
        raise CallError("no client connects")
    return clients


async def burst(site: Site, client: str, count: int, size_bytes: int, connections: int = 1, previous: int = 0) -> None:
    """Send `count` puts together, and then as many reads. With `previous`, each put returns the value it replaces."""
    key, value = site.prefix + b"value", Random(0).randbytes(size_bytes)
    writers = await connected(site, site.writer, client, connections)
    readers = await connected(site, site.reader, client, connections)
    await writers[0].call("Put", key=key, value=value)

    async def put(writer: Client) -> None:
        response = await writer.call("Put", key=key, value=value, prev_kv=bool(previous))
        site.outcome.check(not previous or response.prev_kv.value == value, "Put returns a wrong value")

    async def read(reader: Client) -> None:
        found = [(kv.value, kv.version) for kv in (await reader.call("Range", key=key)).kvs]
        site.outcome.check(found == [(value, count + 1)], "Range returns a wrong value or version")

    site.start_measuring()
    await site.together(map(put, itertools.islice(itertools.cycle(writers), count)))
    # HAProxy 2.6 truncates some of many simultaneous large responses, also in front of etcd.
    at_once = 1 if site.settings.path == "haproxy" and size_bytes > 10_000 else count
    turns = itertools.cycle(readers)
    for _ in range(count // at_once):
        if not site.outcome.failures:
            await site.together(map(read, itertools.islice(turns, at_once)))


async def watchers(site: Site, client: str, count: int, size_bytes: int, connections: int = 1, keys: int = 1) -> None:
    """Change and then delete keys that have `count` watches in all. Each watch must receive exactly those events."""
    watched, value, writer = _numbered(site.prefix, keys), Random(0).randbytes(size_bytes), await site.writer(client)
    readers = await connected(site, site.reader, client, connections)
    watches: list[tuple[bytes, Receive]] = []

    async def create(number: int) -> None:
        key = watched[number * keys // count]
        watches.append((key, await readers[number % len(readers)].watch(key=key)))

    async def expect(key: bytes, events: Receive, expected: bytes) -> None:
        received = [(event.kv.key, event.kv.value) for event in await events()]
        site.outcome.check(received == [(key, expected)], "Watch returns wrong events")

    await site.together(map(create, range(count)))
    if site.has_http_proxy:
        site.meter.read_usage(site.outcome)
        kib = site.outcome.usage["proxy"].added_mib * 1024 / connections
        upstream = [await site.metric(member, "etcd_debugging_mvcc_watcher_total") or 0 for member in site.members]
        site.outcome.notes.append(f"{sum(upstream):.0f} watches at the members, {kib:.0f} KiB per idle client")
    site.start_measuring()
    await site.together(writer.call("Put", key=key, value=value) for key in watched)
    await site.together(expect(*watch, value) for watch in watches)
    await writer.call("DeleteRange", **under(site.prefix))
    await site.together(expect(*watch, b"") for watch in watches)


async def locks(site: Site, client: str, count: int) -> None:
    """Let `count` sessions compete for five locks. A rate limit may refuse a Lock, but must leave no key behind."""
    writer, held = await site.writer(client), set()

    async def call(method: str, **fields: Any) -> Any:
        if site.settings.requests_per_second:
            return await site.retried(f"{method} fails", writer.call, method, **fields)
        return await writer.call(method, **fields)

    async def hold(name: bytes, lease: int) -> None:
        key = name + b"/%x" % lease
        try:
            await writer.call("Lock", name=name, lease=lease)
        except CallError as error:
            deleted = (await call("DeleteRange", key=key)).deleted
            if not site.settings.requests_per_second or "limit reached" not in error.detail:
                raise
            site.outcome.check(not deleted, "a refused Lock leaves its key")
            return
        site.outcome.check(name not in held, "a lock has two holders")
        held.add(name)
        try:
            await call("Put", key=name + b"-guarded")
        finally:
            held.discard(name)
            await call("DeleteRange", key=key)

    leases = [(await call("LeaseGrant", TTL=600)).ID for _ in range(count)]
    await site.together(map(hold, itertools.cycle(_numbered(site.prefix, 5)), leases))


async def queue(site: Site, client: str, keys: int, batch: int) -> None:
    """Read the head of a backlog and delete a batch, up to 20 times, while monitoring scrapes the number of keys."""
    backlog, reader, writer = _numbered(site.prefix, keys), await site.reader(client), await site.writer(client)
    await _fill(site, await site.writer(), backlog)

    async def scrape() -> None:
        if await site.metric(site.members[0], _KEY_COUNT) is None:
            raise CallError("a metric disappears", _KEY_COUNT)

    await site.retried("a metric never appears", scrape)
    site.start_measuring()
    for start in range(0, keys - batch, batch)[:20]:
        page = await reader.call("Range", **under(site.prefix), limit=10)
        is_right = page.count == keys - start and [kv.key for kv in page.kvs] == backlog[start : start + 10]
        site.outcome.check(is_right, "Range returns a wrong page")
        await writer.call("DeleteRange", key=backlog[start], range_end=backlog[start + batch])
    await scrape()


async def clean_up(site: Site, client: str, keys: int, readers: int = 0) -> None:
    """Delete many keys and compact, beside `readers` reads in flight. Watches that were up to date must continue."""
    jobs, services = site.prefix + b"jobs/", site.prefix + b"services/"
    await _fill(site, await site.writer(), _numbered(jobs, keys))
    for member in site.members:  # A watch at a member that is behind would also receive some of those puts.
        await (await site.direct(member)).call("Range", key=jobs)
    reader, root = await site.reader(client), await site.writer(client, "root")
    watches = [await reader.watch(**under(prefix), prev_kv=True) for prefix in (jobs, services)]
    pollers = await connected(site, site.reader, "go", readers // 10) if readers else []

    async def expect(events: Receive, expected: list[bytes]) -> None:
        site.outcome.check([event.kv.key for event in await events()] == expected, "Watch returns wrong events")

    async def sweep() -> None:
        marker = {"key": site.prefix + b"swept"}
        async with meanwhile([site.together(poller.poll(services, 10) for poller in pollers)]):
            await root.call("Txn", success=[{"request_delete_range": under(jobs)}, {"request_put": marker}])
        await root.call("Compact", revision=(await root.call("Put", **marker)).header.revision)
        await root.call("Put", key=services)

    async def finish_compacting() -> None:
        with site.outcome.recording():
            await root.call("Compact", revision=(await root.call("Put", key=services)).header.revision, physical=True)

    # A compaction continues in the background with pauses, and the next step would be charged for it.
    site.stack.push_async_callback(finish_compacting)
    site.start_measuring()
    await site.together([*map(expect, watches, (_numbered(jobs, keys), [services])), sweep()])


async def sessions(site: Site, client: str, leases: int) -> None:
    """Grant and revoke leases with many keys, and then delete many small prefixes in one transaction."""
    writer, filler, prefixes = await site.writer(client), await site.writer(), iter(_numbered(site.prefix, leases))

    async def come_and_go() -> None:
        for prefix in prefixes:
            lease = (await writer.call("LeaseGrant", TTL=600)).ID
            await _fill(site, filler, _numbered(prefix, _KEYS_PER_TRANSACTION), lease=lease)
            await writer.call("LeaseRevoke", ID=lease)

    await site.together(come_and_go() for _ in range(8))
    groups = [group + b"/" for group in _numbered(site.prefix + b"groups/", _KEYS_PER_TRANSACTION)]
    await _fill(site, filler, [key for group in groups for key in _numbered(group, 3)])
    left = (await writer.call("Range", **under(site.prefix), count_only=True)).count
    site.outcome.check(left == 3 * len(groups), "keys outlast their lease")
    site.start_measuring()
    result = await writer.call("Txn", success=[{"request_delete_range": under(group)} for group in groups])
    site.outcome.check({one.response_delete_range.deleted for one in result.responses} == {3}, "Txn deletes wrong keys")


async def expiry(site: Site, client: str, ttl_seconds: int) -> None:
    """Renew a lease once and abandon it. Its key may outlast the TTL by a tenth of the day's timeout."""
    reader, writer = await site.reader(client), await site.writer()
    events = await reader.watch(key=site.prefix)
    lease = await writer.call("LeaseGrant", TTL=ttl_seconds)
    await writer.call("Put", key=site.prefix, lease=lease.ID)
    await events()
    await asyncio.sleep(1)  # The renewal must move the expiry past a server's next check.
    renew, sent_at = await writer.stream("LeaseKeepAlive"), time.monotonic()
    async with within(site.settings.timeout_seconds, "LeaseKeepAlive"):
        await renew(pb.LeaseKeepAliveRequest(ID=lease.ID))
    async with within(lease.TTL + site.settings.timeout_seconds / 10, "the expiry of a lease"):
        received = await events()
    site.outcome.check([event.type == event.DELETE for event in received] == [True], "Watch returns wrong events")
    site.outcome.check(time.monotonic() - sent_at >= lease.TTL, "a lease expires early")


async def stale_tokens(site: Site, client: str, count: int) -> None:
    """Read beside clients whose simple tokens are from before a restore, and name an index that is yet to come."""
    stale, reader = await connected(site, site.reader, client, 1), await site.reader(client)
    stale += [await site.reader(client) for _ in range(count - 1)]
    for one in stale:
        one.token = stale[0].token.partition(".")[0] + ".99999999"
    async with meanwhile(one.call("Range", key=site.prefix) for one in stale):
        for _ in range(5):
            await asyncio.sleep(0.2)
            async with within(PROMPT_SECONDS, "a read with a valid token"):
                await reader.call("Range", key=site.prefix)


async def steady(site: Site, client: str, seconds: int, per_second: int) -> None:
    """Put and read values of 1 KiB at a fixed rate. In a long run, disk use, memory and latency must stay flat."""
    rng, keys = Random(0), _numbered(site.prefix, min(20_000, seconds * per_second))
    reader, writer, value = await site.reader(client), await site.writer(client), b"v" * 1024
    await _fill(site, await site.writer(), keys, value=value)
    await reader.call("Range", key=site.prefix)
    latencies_ms, samples = defaultdict(list), defaultdict(list)

    async def timed(caller: Client, method: str, **fields: Any) -> Any:
        began = time.monotonic()
        response = await caller.call(method, key=rng.choice(keys), **fields)
        latencies_ms[f"{method} latency"].append((time.monotonic() - began) * 1000)
        return response

    async def work(schedule: Iterable[float]) -> None:
        for due in schedule:
            await asyncio.sleep(due - time.monotonic())
            await timed(writer, "Put", value=value)
            found = await timed(reader, "Range", serializable=rng.random() < 0.5)
            site.outcome.check([kv.value for kv in found.kvs] == [value], "Range returns a wrong value")

    for member in site.members:  # Serializable reads must find every key at any member.
        await (await site.direct(member)).call("Range", key=site.prefix)
    site.start_measuring()
    for elapsed in range(0, seconds, 60):
        began, pairs = time.monotonic(), min(60, seconds - elapsed) * per_second // 2
        schedule = iter([began + 2 * number / per_second for number in range(pairs)])
        await site.together(work(schedule) for _ in range(50))
        if site.outcome.failures:
            return
        for name in list(latencies_ms):
            samples[name].append(median(latencies_ms.pop(name)))
        samples["disk use"].append(sum(disk_mib(member.directory) for member in site.members))
        samples["memory"].append(sum(resident_mib(pid) for group in site.pids().values() for pid in group))
        if seconds > 60:
            print(f"    {elapsed + 60} s:", ", ".join(f"{name} {values[-1]:.1f}" for name, values in samples.items()))
    check_growth(site.outcome, samples)


ACTIVITIES: Final = {
    function.__name__: function
    for function in (burst, watchers, locks, queue, clean_up, sessions, expiry, stale_tokens, steady)
}
