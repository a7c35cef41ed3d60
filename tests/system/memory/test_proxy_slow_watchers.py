"""A seeded mix of stalled, slow and resuming watchers behind a proxy with the smallest supported memory limit.

The test decides when each client reads. A bystander, which watches another key, must receive each of its events before
anything more is written, and before a stalled or slow client reads on. Its delay is thus at most one burst of
revisions on any machine, and a bystander that waits for another client waits forever.
"""

import asyncio
import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.harness.grpc_client import Client
from tests.harness.servers import start_etcd, start_proxy
from tests.system.memory.raw_watcher import RawWatcher

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]

LIMIT_MIB = 128
JOBS = {"key": b"jobs/", "range_end": b"jobs0"}
BURST_REVISIONS = 250
#: A wait of this length is a deadlock.
PATIENCE_SECONDS = 120


def peak_mib(pid):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


async def read_until(watchers, revision):
    await asyncio.wait_for(asyncio.gather(*(one.read_until(revision) for one in watchers)), PATIENCE_SECONDS)


class Crowd:
    """The clients of one run. `written` has the revisions of `JOBS`, and `starts` the first that each watcher needs."""

    def __init__(self, stack, port, direct):
        self._stack, self._port, self._direct = stack, port, direct
        self._bystander = None
        self.written, self.starts = [], {}

    async def _open(self, **fields):
        watcher = await RawWatcher.open(self._port, **fields)
        self._stack.push_async_callback(watcher.close)
        return watcher

    async def start(self):
        self._bystander = await self._open(key=b"leader")
        await self._bystander.read()
        self._stack.callback(asyncio.create_task(self._trickle()).cancel)

    async def _trickle(self):
        """Keep the proxy from ending a stalled stream after 60 s, which would release a blocked bystander."""
        while True:
            await asyncio.sleep(5)
            for watcher in self.starts:
                watcher.grant(1)

    async def join(self, start_revisions):
        """Return watchers that have connected together. Each has its own ID, so their messages differ."""
        numbered = enumerate(start_revisions, len(self.starts) + 1)
        watchers = [await self._open(**JOBS, watch_id=number, start_revision=start) for number, start in numbered]
        for watcher, start in zip(watchers, start_revisions, strict=True):
            created = await watcher.read()
            self.starts[watcher] = start or created.header.revision + 1
        return watchers

    async def write(self, sizes):
        """Put a value of each size, and return the last revision."""

        def put(number, size):
            return self._direct.Put(key=b"jobs/%d" % (number % 100), value=bytes(size)).header.revision

        with ThreadPoolExecutor(8) as threads:
            self.written += await asyncio.to_thread(lambda: sorted(threads.map(put, range(len(sizes)), sizes)))
        return self.written[-1]

    async def check_bystander(self):
        revision = (await asyncio.to_thread(self._direct.Put, key=b"leader")).header.revision
        try:
            await read_until([self._bystander], revision)
        except TimeoutError:
            pytest.fail(f"the bystander waits for another client at revision {revision}")


async def resume(crowd, generator):
    """Let clients resume together through 24 MB of history, while one stalls. Return them all once they have it."""
    missed = await crowd.write([generator.randrange(3300, 3700) for _ in range(7000)])
    far = [generator.randrange(2, 50) for _ in range(5)]
    *others, stalled, near, nearest = await crowd.join([*far, missed - generator.randrange(1500), missed])
    await read_until([near, nearest], missed)
    for revision in range(1000, missed, 1000):
        await read_until(others, revision)
        await crowd.check_bystander()
    await read_until([*others, stalled], missed)
    return [*others, stalled, near, nearest]


async def run_crowd(crowd, generator):
    await crowd.start()
    prompt = await resume(crowd, generator)
    stalled = await crowd.join([0] * 150)
    #: The fraction of the new events that each slow client has read.
    slow = {watcher: generator.uniform(0.1, 0.9) for watcher in await crowd.join([0] * 10)}
    sizes = [generator.randrange(20) for _ in range(3500)]
    sizes += generator.sample([*[10] * 495, *(generator.randrange(20_000, 900_000) for _ in range(5))], 500)
    old = len(crowd.written)
    for count in range(BURST_REVISIONS, len(sizes) + 1, BURST_REVISIONS):
        last = await crowd.write(sizes[count - BURST_REVISIONS : count])
        await crowd.check_bystander()
        await read_until(prompt, last)
        for watcher, fraction in slow.items():
            await read_until([watcher], crowd.written[old + int(count * fraction)])
    behind = generator.sample([*stalled, *slow], len(stalled) + len(slow))
    for group in (behind[:10], behind[10:]):
        await read_until(group, last)
        await crowd.check_bystander()
    for watcher, start in crowd.starts.items():
        assert watcher.revisions == [revision for revision in crowd.written if revision >= start]


@pytest.mark.parametrize(("seed", "has_disk"), [(1, True), (2, False)], ids=["disk", "no disk"])
def test_slow_watchers_lose_nothing_stay_within_the_limit_and_block_no_other(seed, has_disk, tmp_path, monkeypatch):
    async def run():
        async with AsyncExitStack() as stack:
            await run_crowd(Crowd(stack, proxy.port, direct), random.Random(seed))

    monkeypatch.setenv("TMPDIR", "/var/tmp" if has_disk else str(tmp_path / "missing"))
    with (
        start_etcd(tmp_path, flags=("--unsafe-no-fsync",)) as member,
        start_proxy(tmp_path, member.url, flags=(f"--memory-limit-bytes={LIMIT_MIB << 20}",)) as proxy,
        Client(member.target, None, PATIENCE_SECONDS) as direct,
    ):
        asyncio.run(run())
        print(f"the proxy peaks at {peak_mib(proxy.process.pid):.0f} MiB")
        assert peak_mib(proxy.process.pid) <= LIMIT_MIB
        assert "this is a bug" not in proxy.process.log_path.read_text()
