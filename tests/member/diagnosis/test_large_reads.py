"""A large read that is slow shows in the diagnosis, although it never blocks the event loop."""

import math

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv import slow_reads
from dualmode.runtime import conditions
from tests.system.memory.site import running_site


@pytest.mark.slow
async def test_only_a_slow_one_is_reported_with_its_client_and_size(tmp_path, monkeypatch):
    reports = []
    monkeypatch.setattr(conditions, "recur", lambda problem, evidence, *_, **__: reports.append((problem, evidence)))
    async with running_site(tmp_path) as site:
        client = await site["member"].connect()
        await client.fill(b"pods", 12, 500_000)
        for seconds in (math.inf, 0.0):
            monkeypatch.setattr(slow_reads, "SLOW_RESPONSE_SECONDS", seconds)
            await client.call("KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0"))
            await client.call("KV/Put", pb.PutRequest(key=b"after"))  # The read's task has ended by now.
        await client.stream.aclose()
    [(problem, evidence)] = reports
    assert problem == "large-reads-slow"
    assert "6.0 MB for 127.0.0.1" in evidence
