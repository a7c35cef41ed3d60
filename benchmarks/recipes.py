"""The costs of the Python client's recipes against one server, on each interface and at two sizes.

Times are CPU times, so a busy machine changes them little. Requests are counted with the client's `trace`, which sees
each call and each watch, including those for leases.
"""

from __future__ import annotations

import gc
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

import click

import dualmode
from dualmode.client.recipes.work_keys import QueueKeys, at_time
from tests.client import programs
from tests.client.programs import OpenClient, run_concurrently
from tests.harness import costs
from tests.harness.servers import start_etcd
from tests.harness.waiting import sleep, until

_INTERFACES: Final = {"blocking": programs.blocking, "asyncio": programs.on_asyncio, "trio": programs.on_trio}
_WORKERS: Final = (1, 100)
_SMALL_SIZE: Final = 100
#: A small mirror is loaded repeatedly, up to this many keys, because a sample of milliseconds is mostly noise.
_LOADED_KEYS: Final = 20_000
_DELAY_SECONDS: Final = 3600
_TRANSACTION_OPERATIONS: Final = 128


class Meter:
    """Counts the requests of one client, and the CPU time of this process and of the server."""

    def __init__(self, server_pid: int) -> None:
        self._server_pid = server_pid
        self.methods: list[str] = []
        self.restart()

    def __call__(self, call: dualmode.Call) -> AbstractContextManager[None]:
        self.methods.append(call.method.rpartition("/")[2])
        return nullcontext()

    def restart(self) -> None:
        """Count from now on."""
        self.methods.clear()
        self._client_seconds, self._server_seconds = time.process_time(), costs.cpu_seconds(self._server_pid)

    def each(self, count: int) -> str:
        """Describe the cost of each of `count` operations."""
        client_ms = (time.process_time() - self._client_seconds) / count * 1000
        server_ms = (costs.cpu_seconds(self._server_pid) - self._server_seconds) / count * 1000
        return f"{len(self.methods) / count:.2f} requests, client {client_ms:.3f} ms, server {server_ms:.3f} ms"


Scenario = Callable[[dualmode.AsyncClient, Meter], Awaitable[str]]


async def increments(count: int, total: int, client: dualmode.AsyncClient, meter: Meter, *, uses_counter: bool) -> str:
    """Increment one key about `total` times, from `count` tasks or threads at once and with the default timeout."""
    attempts, failures, rounds = [], [], max(1, total // count)

    async def increment(stm: dualmode.AsyncSTM) -> None:
        attempts.append(1)
        found = await stm.get("n")
        stm.put("n", str(int(found.text) + 1 if found else 1))

    async def call() -> None:
        try:
            await (client.counter("n").add() if uses_counter else client.run_transaction(increment))
        except (TimeoutError, dualmode.EtcdError) as error:
            failures.append(error)

    for _ in range(rounds):
        await run_concurrently(*[call] * count)
    tried, each = meter.methods.count("Txn") if uses_counter else len(attempts), meter.each(count * rounds)
    return f"{tried} attempts, {len(failures)} failed; each {each}; total {await client.counter('n').get()}"


async def queue_items(
    workers: int, items: int, client: dualmode.AsyncClient, meter: Meter, *, is_idle: bool, priorities: int = 1
) -> str:
    """Pass items through a queue. They are all put first, or else one at a time to workers that wait for them."""
    queue, finished, unclaimed = client.queue("jobs"), [], [None] * items

    async def work() -> None:
        while True:
            try:
                unclaimed.pop()
            except IndexError:
                return
            item = await queue.take(600)
            finished.append(await item.finish())

    async def produce() -> None:
        for number in range(items):
            if is_idle:
                # One transaction joins the line, and three put, take and finish each earlier item.
                calls = min(number + workers, items) + 3 * number
                await until(lambda calls=calls: meter.methods.count("Txn") >= calls, interval_seconds=0.002)
            await queue.put("x" * 100, priority=number * 7 % priorities)

    if is_idle:
        await run_concurrently(produce, *[work] * workers)
    else:
        await produce()
        await run_concurrently(*[work] * workers)
    assert finished == [True] * items
    return meter.each(items)


async def queue_backlog(waiting: int, items: int, client: dualmode.AsyncClient, meter: Meter) -> str:
    """Put, take and finish items while `waiting` others stay in the queue."""
    queue, keys = client.queue("jobs"), QueueKeys(b"jobs")
    ids = [b"80000000-%016x-0" % number for number in range(waiting)]
    await _fill(client, [key for item in map(keys.item, ids) for key in (item.entry, item.value)], "")
    for is_warm in (False, True):
        meter.restart()
        for _ in range(items if is_warm else 10):
            await queue.put("x" * 100)
            assert await (await queue.take(0)).finish()
    return meter.each(items)


async def queue_delayed(waiting: int, items: int, client: dualmode.AsyncClient, meter: Meter) -> str:
    """Put, take and finish items while `waiting` others are delayed, each until another second."""
    queue, keys = client.queue("jobs"), QueueKeys(b"jobs")
    await queue.put("first", delay=_DELAY_SECONDS)
    ids = {_DELAY_SECONDS + 60 + number: b"80000000-%016x-0" % number for number in range(waiting - 1)}
    timers = [at_time(keys.delayed, seconds) + item for seconds, item in ids.items()]
    await _fill(client, [*timers, *(keys.item(item).value for item in ids.values())], "")
    assert await queue.count("delayed") == waiting
    return await queue_backlog(0, items, client, meter)


async def barrier(parties: int, arrivals: int, client: dualmode.AsyncClient, meter: Meter) -> str:
    """Form a group, and pass the barrier until there have been about `arrivals` arrivals."""
    phases = max(1, arrivals // parties)

    async def party() -> None:
        async with client.barrier("phases", parties) as own:
            for _ in range(phases):
                await own.wait()

    await run_concurrently(*[party] * parties)
    return f"each arrival {meter.each(parties * (phases + 1))}"


async def mirror(keys: int, client: dualmode.AsyncClient, meter: Meter, *, has_loop: bool) -> str:
    """Load a mirror, iterate over it after a change, and delete all its keys."""
    await _fill(client, [b"flags/%08d" % number for number in range(keys)])
    gc.collect()
    meter.restart()
    loads = max(1, _LOADED_KEYS // keys)
    for _ in range(loads - 1):
        earlier = client.mirror("flags/")
        await earlier.start()
        earlier.close()
    flags = client.mirror("flags/")
    stall = await _longest_stall(flags.start, has_loop)
    loaded, plain = meter.each(loads), dict(flags.items())
    await flags.wait_for((await client.put("flags/0", "")).revision)
    ratio = _iteration_seconds(flags) / _iteration_seconds(plain)
    del plain

    async def delete() -> None:
        await flags.wait_for((await client.delete_prefix("flags/", timeout=600)).revision)

    deletion = await _longest_stall(delete, has_loop)
    flags.close()
    stalls = f"; longest stall {stall}, and {deletion} when all are deleted" if has_loop else ""
    return f"load {loaded}; iteration {ratio:.2f} times a dict's{stalls}"


async def _longest_stall(work: Callable[[], Awaitable[object]], has_loop: bool) -> str:
    """Run `work`, and describe the most CPU time that the event loop has spent between two turns of another task.

    Python's garbage collector takes time for every object of the process, so a second figure leaves it out.
    """
    gaps, own_gaps, is_done, collecting_seconds = [0.0], [0.0], [], 0.0

    def on_collection(phase: str, _: object) -> None:
        nonlocal collecting_seconds
        collecting_seconds += time.thread_time() * (-1 if phase == "start" else 1)

    async def run() -> None:
        await work()
        is_done.append(True)

    async def tick() -> None:
        while has_loop and not is_done:
            began, collected = time.thread_time(), collecting_seconds
            await sleep(0.001)
            gaps.append(time.thread_time() - began)
            own_gaps.append(gaps[-1] - (collecting_seconds - collected))

    gc.callbacks.append(on_collection)
    try:
        await run_concurrently(tick, run)
    finally:
        gc.callbacks.remove(on_collection)
    return f"{max(gaps) * 1000:.0f} ms ({max(own_gaps) * 1000:.0f} without the collector)"


def _iteration_seconds(mapping: dualmode.AsyncMirror | dict[bytes, dualmode.KeyValue]) -> float:
    def once() -> float:
        began = time.thread_time()
        for view in (mapping, mapping.keys(), mapping.values(), mapping.items()):
            for _ in view:
                pass
        return time.thread_time() - began

    return min(once() for _ in range(5))


async def _fill(client: dualmode.AsyncClient, keys: list[bytes], value: str = "on") -> None:
    for start in range(0, len(keys), _TRANSACTION_OPERATIONS):
        await client.transact(then=[dualmode.Put(key, value) for key in keys[start : start + _TRANSACTION_OPERATIONS]])


def _scenarios(interface: str, size: int, items: int) -> dict[str, Scenario]:
    found: dict[str, Scenario] = {}
    for count in (1, 3, items):
        found[f"transaction, {count} at once"] = partial(increments, count, items, uses_counter=False)
        found[f"counter, {count} at once"] = partial(increments, count, items, uses_counter=True)
    for workers in _WORKERS:
        found[f"queue, {workers} busy workers"] = partial(queue_items, workers, items, is_idle=False)
        found[f"queue, {workers} idle workers"] = partial(queue_items, workers, items, is_idle=True, priorities=10)
    for count in (_SMALL_SIZE, size):
        found[f"backlog of {count:,}"] = partial(queue_backlog, count, items)
        found[f"mirror of {count:,}"] = partial(mirror, count, has_loop=interface != "blocking")
    found["none delayed"] = partial(queue_backlog, 0, items)
    found[f"{size:,} delayed"] = partial(queue_delayed, size, items)
    for parties in (2, 50):
        found[f"barrier of {parties}"] = partial(barrier, parties, items)
    return found


@contextmanager
def _server(name: str) -> Iterator[tuple[str, int]]:
    """Yield the URL and the process ID of a new server."""
    if name == "dualmode":
        with dualmode.Member() as member:
            yield member.url, member.pid
    else:
        with tempfile.TemporaryDirectory() as directory, start_etcd(Path(directory)) as etcd:
            yield etcd.url, etcd.process.pid


async def _measure(title: str, scenario: Scenario, url: str, pid: int, open_client: OpenClient) -> None:
    meter = Meter(pid)
    async with open_client(url, trace=meter) as client:
        await client.get("connected")
        meter.restart()
        click.echo(f"{title}: {await scenario(client, meter)}")


@click.command()
@click.option("--server", type=click.Choice(["dualmode", "etcd"]), default="dualmode", help="The server to start.")
@click.option("--interface", "interfaces", type=click.Choice(list(_INTERFACES)), multiple=True, help="Repeatable.")
@click.option("--only", default="", help="Run only the rows whose names contain this.")
@click.option("--size", type=click.IntRange(1), default=100_000, help="Keys of the large mirror and backlog.")
@click.option("--items", type=click.IntRange(1), default=500, help="Items, increments or arrivals in each row.")
def main(server: str, interfaces: tuple[str, ...], only: str, size: int, items: int) -> None:
    """Measure the requests and the CPU time of the Python client's recipes."""
    for interface in interfaces or _INTERFACES:
        for name, scenario in _scenarios(interface, size, items).items():
            if only in name:
                with _server(server) as (url, pid):
                    _INTERFACES[interface](partial(_measure, f"{interface}, {name}", scenario, url, pid))
