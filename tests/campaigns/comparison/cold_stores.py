"""Steps on a store that misses its cache. Each fills the store, and then restarts the members on the slow disk.

etcd maps its database into memory, so its reads are not slowed, and only the release is an oracle for the costs.
"""

from __future__ import annotations

import asyncio
import itertools
import subprocess
import time
from collections.abc import Awaitable
from pathlib import Path
from random import Random
from typing import Any, Final

from tests.campaigns.comparison.activities import connected, meanwhile
from tests.campaigns.comparison.site import Site

_VALUE_BYTES: Final = 3000
#: From a large pod to nearly the largest request.
_LARGE_VALUE_BYTES: Final = (240_000, 240_000, 30_000, 1_200_000, 100_000, 120_000)
_KEYS_PER_FILL: Final = 100
_READ_PAUSE_SECONDS: Final = 0.1


def _value(key: bytes, size_bytes: int = _VALUE_BYTES, version: int = 1) -> bytes:
    """Return a value that cannot be compressed, and that a reader can check."""
    return Random(key + bytes([version])).randbytes(size_bytes)


def _puts(keys: list[bytes], version: int) -> list[dict[str, Any]]:
    return [{"request_put": {"key": key, "value": _value(key, version=version)}} for key in keys]


async def _restart_cold(site: Site) -> None:
    """Restart the members with empty caches, and with the day's rate of disk reads."""
    wrapper: tuple[str, ...] = ()
    if rate := site.settings.disk_reads_per_second:
        source, library = Path(__file__).with_name("slow_reads.c"), site.cluster.directory / "slow_reads.so"
        command = ["cc", "-shared", "-fPIC", f"-DREAD_MICROSECONDS={1_000_000 // rate}", "-o", library, source]
        await asyncio.to_thread(subprocess.run, command, check=True, timeout=60)
        wrapper = ("env", f"LD_PRELOAD={library}")
    for member in site.members:
        await asyncio.to_thread(site.cluster.stop, member.name)
        if isinstance(member.program, tuple):
            member.program = (*wrapper, *member.program)
        site.launch(member)
        await site.wait_until_serving(member)
    await site.wait_for_path()


async def _timed(seconds: list[float], call: Awaitable[Any]) -> Any:
    began = time.monotonic()
    try:
        return await call
    finally:  # A read that is still waiting when the writers finish counts too.
        seconds.append(time.monotonic() - began)


async def cold_updates(site: Site, client: str, writers: int, batch: int, transactions: int) -> None:
    """Let each writer update `batch` cold keys in each of its transactions, while a reader gets other cold keys."""
    updated = writers * batch * transactions
    keys, filler = [site.prefix + b"%06d" % number for number in range(2 * updated)], await site.writer(client)
    for start in range(0, len(keys), _KEYS_PER_FILL):
        await filler.call("Txn", success=_puts(keys[start : start + _KEYS_PER_FILL], 1))
    await _restart_cold(site)
    Random(0).shuffle(keys)
    batches = (keys[start : start + batch] for start in range(0, updated, batch))
    clients = await connected(site, site.writer, client, writers)
    (reader,) = await connected(site, site.reader, client, 1)
    seconds: dict[str, list[float]] = {"Get": [], "Txn": []}

    async def write(writer: Any) -> None:
        for some in batches:
            await _timed(seconds["Txn"], writer.call("Txn", success=_puts(some, 2)))

    async def read() -> None:
        for key in itertools.cycle(keys[updated:]):
            await asyncio.sleep(_READ_PAUSE_SECONDS)
            with site.outcome.recording():
                found = await _timed(seconds["Get"], reader.call("Range", key=key, serializable=True))
                site.outcome.check([kv.value for kv in found.kvs] == [_value(key)], "Range returns a wrong value")

    site.start_measuring()
    async with meanwhile([read()]):
        await site.together(map(write, clients))
    site.outcome.slowest_seconds = {name: max(taken) for name, taken in seconds.items() if taken}


async def cold_history(site: Site, client: str, keys: int, bursts: int) -> None:
    """Get all of `keys` large, cold values together, a third of them at an older revision."""
    sizes = dict(zip((site.prefix + b"%06d" % n for n in range(keys)), itertools.cycle(_LARGE_VALUE_BYTES)))
    writer, replaced, rng = await site.writer(client), list(sizes)[::3], Random(0)
    for key, size_bytes in sizes.items():
        older = (await writer.call("Put", key=key, value=_value(key, size_bytes))).header.revision
    for key in replaced:
        await writer.call("Put", key=key, value=_value(key, version=2))
    await _restart_cold(site)
    (reader,) = await connected(site, site.reader, client, 1)

    async def read(number: int, key: bytes) -> None:
        revision = 0 if number % 3 else older
        found = await reader.call("Range", key=key, revision=revision)
        expected = _value(key, version=2) if key in replaced and not revision else _value(key, sizes[key])
        site.outcome.check([kv.value for kv in found.kvs] == [expected], "Range returns a wrong value")

    site.start_measuring()
    for _ in range(bursts):
        await site.together(itertools.starmap(read, enumerate(rng.sample(list(sizes), keys))))


COLD_LOADS: Final = {function.__name__: function for function in (cold_updates, cold_history)}
