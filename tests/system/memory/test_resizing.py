"""A running member follows a memory limit that is lowered in place."""

import pytest
import trio

from dualmode import serving
from dualmode.member import start
from dualmode.runtime import memory_monitor
from tests.system.memory.site import PATIENCE_SECONDS, running_site


@pytest.mark.slow
async def test_the_log_in_memory_shrinks_with_the_limit(tmp_path, monkeypatch):
    """At the first limit, the log would be compacted only after 64 MB."""
    limit_bytes, members, create = 1 << 30, [], start.MemberServer

    def record(*arguments, **options):
        members.append(create(*arguments, **options))
        return members[-1]

    monkeypatch.setattr(start, "MemberServer", record)
    monkeypatch.setattr(serving, "_memory_limit", lambda *_: (limit_bytes, 0))
    monkeypatch.setattr(memory_monitor, "LIMIT_SECONDS", 0)
    async with running_site(tmp_path) as site:
        client, limit_bytes = await site["member"].connect(), 64 << 20
        await client.fill(b"a", 5, 1_000_000)
        with trio.fail_after(PATIENCE_SECONDS):
            while not members[0].compactors.log.newest.index:
                await client.fill(b"b", 1, 1)
                await trio.sleep(0.1)
