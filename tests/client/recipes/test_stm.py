"""Transactions that retry on conflict."""

from __future__ import annotations

import os

import pytest

import dualmode
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.harness.servers import Server


@on_every_driver
def test_concurrent_increments_are_not_lost(run, url: str) -> None:
    key = f"stm/{os.urandom(4).hex()}"
    results = []

    async def increment(stm: dualmode.AsyncSTM) -> int:
        found = await stm.get(key)
        value = int(found.text) + 1 if found else 1
        stm.put(key, str(value))
        return value

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, timeout=120) as client:

            async def work() -> None:
                results.extend([await client.run_transaction(increment) for _ in range(4)])

            await run_concurrently(*[work] * 5)
            assert (await client.get(key)).text == "20"

    run(program)
    assert sorted(results) == list(range(1, 21))


@pytest.mark.parametrize("compacts", [False, True])
def test_reads_see_one_revision_and_a_conflict_reruns_the_function(etcd: Server, compacts: bool) -> None:
    seen = []
    with dualmode.Client(etcd.target, namespace=os.urandom(4).hex()) as client:
        client.transact(then=[dualmode.Put("a", "1"), dualmode.Put("b", "1")])

        def add(stm: dualmode.STM) -> None:
            a = stm.get("a").text
            if a == "1":
                revision = client.transact(then=[dualmode.Put("a", "2"), dualmode.Put("b", "2")]).revision
                if compacts:
                    client.compact(revision)
            seen.append(a + stm.get("b").text)
            stm.put("sum", seen[-1])
            stm.delete("a")
            assert (stm.get("sum").text, stm.get("a")) == (seen[-1], None)

        client.run_transaction(add)
        assert seen == (["22"] if compacts else ["11", "22"])
        assert [(kv.name, kv.text) for kv in client.get_prefix("")] == [("b", "2"), ("sum", "22")]


def test_a_failed_transaction_writes_nothing(etcd: Server) -> None:
    leaked: list[dualmode.STM] = []
    with dualmode.Client(etcd.target, namespace=os.urandom(4).hex()) as client:

        def fail(stm: dualmode.STM) -> None:
            leaked.append(stm)
            stm.put("a", "1")
            raise ZeroDivisionError

        def conflict(stm: dualmode.STM) -> None:
            stm.get("b")
            client.put("b", "1")
            stm.put("a", "1")

        async def coroutine(stm: dualmode.STM) -> None:
            stm.put("a", "1")

        with pytest.raises(ZeroDivisionError):
            client.run_transaction(fail)
        with pytest.raises((TimeoutError, dualmode.EtcdError), match=r"nothing was written|deadline|timed out"):
            client.run_transaction(conflict, timeout=0.1)
        with pytest.raises(TypeError, match="use AsyncClient"):
            client.run_transaction(coroutine)
        with pytest.raises(RuntimeError, match="has finished"):
            leaked[0].put("a", "1")
        assert client.get("a") is None
