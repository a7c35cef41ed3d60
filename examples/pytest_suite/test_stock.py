"""Tests that use dualmode's fixtures. Run them with `pytest -n 2`; they need pytest-asyncio and pytest-xdist."""

import asyncio

import pytest
from stock import SoldOutError, sell

import dualmode


@pytest.mark.asyncio
async def test_nothing_is_sold_twice(async_etcd: dualmode.AsyncClient) -> None:
    await async_etcd.put("stock/lamp", "20")
    left = await asyncio.gather(*(sell(async_etcd, "lamp") for _ in range(20)))
    assert sorted(left) == list(range(20))


@pytest.mark.asyncio
@pytest.mark.parametrize("stock", ["0", None])
async def test_an_article_can_be_sold_out(async_etcd: dualmode.AsyncClient, stock: str | None) -> None:
    if stock is not None:
        await async_etcd.put("stock/lamp", stock)
    with pytest.raises(SoldOutError):
        await sell(async_etcd, "lamp")


def test_each_test_begins_with_an_empty_store(etcd: dualmode.Client) -> None:
    assert etcd.count("") == 0


def test_sales_continue_after_the_leader_fails(etcd_cluster: dualmode.Cluster) -> None:
    async def sell_one() -> int:
        async with etcd_cluster.leader.async_client() as etcd:  # waits for the new leader
            await etcd.put("stock/lamp", "1")
            return await sell(etcd, "lamp")

    etcd_cluster.leader.kill()
    assert asyncio.run(sell_one()) == 0
