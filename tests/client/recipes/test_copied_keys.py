"""Recipes whose keys were copied from another cluster, without their leases or only in part."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import BrokenBarrierError

import pytest

import dualmode
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.harness.waiting import eventually

LINE = "jobs/queue/line/"


@pytest.fixture
def client(url: str, requests) -> Iterator[dualmode.Client]:
    with dualmode.Client(url, namespace=unique("copies"), trace=requests) as client:
        yield client


@pytest.mark.parametrize("suffix", ["", ".read"])
def test_a_contender_without_a_lease_is_named_instead_of_awaited(client: dualmode.Client, suffix: str) -> None:
    client.put(key := f"name/694d77aa9e38260f{suffix}", "dead")
    for use in (client.lock("name").hold, lambda: client.leader("name"), lambda: client.observe("name")):
        with pytest.raises(dualmode.EtcdError, match=f"{key}' has no lease.*delete that key"):
            use()
    client.delete(key)
    assert client.lock("name").hold(timeout=0)


def test_any_other_key_still_blocks_a_lock(client: dualmode.Client) -> None:
    client.put("name/1", "")
    assert client.lock("name").hold(timeout=0) is None


def test_a_counter_with_a_ttl_gives_a_copied_key_a_lease(client: dualmode.Client) -> None:
    client.put("rate", "7")
    assert (client.counter("rate").add(), client.get("rate").lease) == (8, 0)
    assert client.counter("rate", ttl=LONG_TTL).add() == 9
    assert client.lease_info(client.get("rate").lease).ttl_seconds == LONG_TTL


@pytest.mark.parametrize("count", [1, 20])
def test_copied_workers_keep_no_item(client: dualmode.Client, count: int) -> None:
    queue = client.queue("jobs")
    queue.put("1")
    client.put(client.get_prefix(LINE + "items/")[0].name.replace("items/", "held/"), "")
    for number in range(count):
        client.put(f"{LINE}idle/ff{number}", "")
    with queue.take(0) as item:
        assert (item.text, item.attempts, client.count(LINE + "idle/")) == ("1", 1, 0)


def test_a_waiting_worker_outlasts_an_import_that_writes_the_values_last(client: dualmode.Client, requests) -> None:
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.queue("jobs").take, 60)
        eventually(lambda: "Watch" in requests, "the worker waits")
        client.transact(then=[dualmode.Put(LINE + key, "") for key in ("held/1", "idle/a", "items/1")])
        eventually(lambda: requests.count("Watch") == 2, "the worker waits for the value")
        client.put("jobs/queue/values/1", "late")
        assert (waiting.result().text, waiting.result().attempts) == ("late", 1)


def test_an_item_without_a_value_is_named_and_counts_no_attempt(client: dualmode.Client) -> None:
    client.put(LINE + "items/1", "")
    with pytest.raises(dualmode.EtcdError, match="items/1' has no value: complete its import"):
        client.queue("jobs").take(0)
    client.put("jobs/queue/values/1", "late")
    assert client.queue("jobs").take(0).attempts == 1


def test_a_barrier_ignores_a_copied_record_and_copied_parties(client: dualmode.Client) -> None:
    client.put("job/barrier/formed", f"1 {2**40}")
    client.put("job/barrier/parties/a", "parties=2")
    with pytest.raises(TimeoutError), client.barrier("job", 2, timeout=0.05):
        pass
    with ThreadPoolExecutor(2) as pool:
        assert all(pool.map(dualmode.Barrier.__enter__, [client.barrier("job", 2) for _ in range(2)]))


def test_a_record_that_is_copied_during_the_wait_does_not_open_a_barrier(client: dualmode.Client) -> None:
    with ThreadPoolExecutor(1) as pool:
        entering = pool.submit(client.barrier("job", 2).__enter__)
        eventually(lambda: client.count("job/barrier/parties/"), "the party waits")
        client.put("job/barrier/formed", f"1 {client.put('other', '').revision}")
        with pytest.raises(BrokenBarrierError, match="copied from another cluster"):
            entering.result()
