"""A transaction without operations checks its conditions against the cluster's latest state."""

from __future__ import annotations

import asyncio
import os

import pytest

import dualmode
from dualmode import Key


@pytest.mark.parametrize("exists", [True, False])
def test_conditions_without_operations_are_linearizable(
    url: str, exists: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member evaluates a transaction on its own, possibly stale, state if all its operations are serializable."""
    key, requests = f"conditions-{os.urandom(4).hex()}", []

    async def program() -> None:
        async with dualmode.AsyncClient(url) as client:
            if exists:
                await client.put(key, "x")
            call = type(client.cluster).call

            def record(cluster, path, request, *arguments, **options):
                if cluster is client.cluster and path.endswith("/Txn"):
                    requests.append(request)
                return call(cluster, path, request, *arguments, **options)

            monkeypatch.setattr(type(client.cluster), "call", record)
            result = await client.transact(Key(key).exists)
            assert (result.succeeded, result.responses) == (exists, [])
            assert await client.transact()
            await client.delete(key)

    asyncio.run(program())
    assert any(not one.request_range.serializable for one in (*requests[0].success, *requests[0].failure))
