"""The programs `etcdctl lock` and `etcdctl elect`, which a supervisor starts again when they exit."""

from __future__ import annotations

import asyncio
import json
import signal
from base64 import b64decode
from contextlib import suppress

from tests.campaigns.recoveries.applications.holders import Holder
from tests.campaigns.recoveries.applications.running import POLL_SECONDS, TTL_SECONDS
from tests.harness.processes import environment
from tests.harness.servers import ETCDCTL


async def lock(application, progress, applications, flags):
    """Hold the lock for a while."""

    async def hold(*_):
        progress()
        await application.dwell()

    await _run(application, applications, [*flags, "lock", f"--ttl={TTL_SECONDS}", application.key], hold)


async def elect(application, _, applications, flags, on_elected):
    """Stay the leader. Its TTL is always 60 s, so a sequence cannot wait for a successor."""

    async def hold(key, revision, is_running):
        on_elected(key, revision, is_running)
        await asyncio.Event().wait()

    await _run(application, applications, [*flags, "elect", application.key, "proposal"], hold)


async def _run(application, applications, arguments, hold):
    """Run etcdctl until it exits, or until `hold` returns, which is called once etcdctl has printed its key."""
    process = await asyncio.create_subprocess_exec(
        *(ETCDCTL, "--write-out=json", *arguments),
        env=environment(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )

    def is_running():
        return process.returncode is None

    try:
        for kv in json.loads(await process.stdout.readline() or "{}").get("kvs", ()):
            with applications.holders.holding(application.name, Holder(kv["create_revision"], is_running)):
                holding = asyncio.create_task(hold(b64decode(kv["key"]), kv["create_revision"], is_running))
                try:
                    await asyncio.wait([holding, asyncio.create_task(process.wait())], return_when="FIRST_COMPLETED")
                finally:
                    holding.cancel()
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGINT)
        await asyncio.wait_for(process.wait(), TTL_SECONDS)  # In an outage it would retry its release for ever.
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    await asyncio.sleep(POLL_SECONDS)
