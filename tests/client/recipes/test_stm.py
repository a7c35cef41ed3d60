"""Transactions that retry on conflict."""

from __future__ import annotations

import math
import os
from functools import partial
from itertools import permutations
from time import monotonic

import pytest

import dualmode
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import finish
from dualmode.client.recipes import stm as stm_module
from dualmode.client.recipes import turns
from dualmode.client.recipes.client_state import state_of
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.harness.servers import Server
from tests.harness.waiting import until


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


@on_every_driver
@pytest.mark.parametrize("reads_own_key_first", [False, True])
def test_the_conflicting_transactions_of_one_client_take_turns(
    run, shared_member: dualmode.Member, reads_own_key_first: bool
) -> None:
    count, attempts = 40, []

    async def program(open_client: OpenClient) -> None:
        async with open_client(shared_member.url, timeout=120, namespace=os.urandom(4).hex()) as client:

            async def increment(number: int, stm: dualmode.AsyncSTM) -> None:
                attempts.append(number)
                if reads_own_key_first:
                    await stm.get(f"{number}")
                found = await stm.get("total")
                stm.put("total", str(int(found.text) + 1 if found else 1))

            await run_concurrently(*(partial(client.run_transaction, partial(increment, n)) for n in range(count)))
            assert (await client.get("total")).text == str(count)
            assert state_of(client.cluster).lines == {}

    run(program)
    assert len(attempts) <= 3 * count


@on_every_driver
def test_transactions_on_overlapping_pairs_take_turns_for_both_keys(run, url: str, requests, monkeypatch) -> None:
    monkeypatch.setattr(turns, "_LONGEST_TURN_SECONDS", 600)
    pairs = list(permutations("abcde", 2))

    async def increment(pair: tuple[str, ...], stm: dualmode.AsyncSTM) -> None:
        for key in pair:
            stm.put(key, str(int(found.text) + 1 if (found := await stm.get(key)) else 1))

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, timeout=120, namespace=os.urandom(4).hex(), trace=requests) as client:
            await run_concurrently(*(partial(client.run_transaction, partial(increment, pair)) for pair in pairs))
            assert len(requests) <= 4 * len(pairs)
            assert [kv.text for kv in await client.get_prefix("")] == ["8"] * 5
            assert state_of(client.cluster).lines == {}

    run(program)


@on_every_driver
def test_transactions_keep_their_order_if_one_of_their_keys_differs_in_each_attempt(run, url: str, monkeypatch) -> None:
    monkeypatch.setattr(turns, "_LONGEST_TURN_SECONDS", 600)
    count, attempts = 12, []

    async def append(stm: dualmode.AsyncSTM) -> None:
        attempts.append(number := int(found.text) + 1 if (found := await stm.get("last")) else 1)
        assert await stm.get(f"items/{number}") is None
        stm.put(f"items/{number}", "")
        stm.put("last", str(number))

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, timeout=120, namespace=os.urandom(4).hex()) as client:
            await run_concurrently(*[partial(client.run_transaction, append)] * count)
            assert await client.count("items/") == count

    run(program)
    assert len(attempts) <= 2 * count


@pytest.mark.parametrize("limits", [{}, pytest.param({"max_range_bytes": 1}, marks=pytest.mark.slow)])
def test_a_failed_commit_supplies_the_keys_of_the_next_attempt_if_it_may(requests, limits: dict[str, int]) -> None:
    """The second attempt no longer reads "b", so a change of that key is no conflict."""
    with dualmode.Member(**limits) as member, member.client() as other, member.client(trace=requests) as client:
        other.put("b", "old")

        def update(stm: dualmode.STM) -> None:
            stm.put("a", found.text + "!" if (found := stm.get("a")) else stm.get("b").text)
            other.put("b" if found else "a", "new")

        client.run_transaction(update)
        assert requests == ["Range", "Range", "Txn", *(["Range"] if limits else []), "Txn"]
        assert other.get("a").text == "new!"


def test_a_transaction_that_keeps_its_turn_is_passed_over(
    shared_member: dualmode.Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The outer transaction has the turn in its second attempt, and waits there for one that updates the same key."""
    monkeypatch.setattr(turns, "_LONGEST_TURN_SECONDS", 0.01)
    with shared_member.client(namespace=os.urandom(4).hex(), timeout=60) as client:

        def outer(stm: dualmode.STM) -> None:
            found = stm.get("key")
            stm.put("key", "outer")
            if found is None:
                client.put("key", "1")
            elif found.text == "1":
                client.counter("key").add()

        client.run_transaction(outer)
        assert (client.get("key").text, client.get("key").version) == ("outer", 3)


@on_every_driver
@pytest.mark.parametrize("conflict", ["another client", "initialization"])
def test_readers_of_one_key_run_side_by_side_after_a_conflict(
    run, shared_member: dualmode.Member, monkeypatch: pytest.MonkeyPatch, conflict: str
) -> None:
    """Each attempt waits for others, so the test would hang if they ran one at a time."""
    monkeypatch.setattr(turns, "_LONGEST_TURN_SECONDS", 600)
    count, first, second, is_set = 6, [], [], []

    async def program(open_client: OpenClient) -> None:
        async with open_client(shared_member.url, timeout=120, namespace=os.urandom(4).hex()) as client:

            async def order(number: int, stm: dualmode.AsyncSTM) -> None:
                stm.put(f"orders/{number}", "")
                if await stm.get("prices"):
                    second.append(number)
                    # A transaction that wanted to write the key has the turn until it proves to be a reader.
                    await until(lambda: len(second) == count or (conflict == "initialization" and second[0] == number))
                elif conflict == "initialization":
                    stm.put("prices", "1")
                else:
                    first.append(number)
                    await until(lambda: is_set)

            async def set_prices() -> None:
                await until(lambda: count in (len(first), len(lines[b"prices"]) - 1))
                is_set.append(await client.put("prices", "1"))
                turn.end()

            turn = turns.Turn(lines := state_of(client.cluster).lines, client.cluster.link)
            turn.join(b"prices")
            orders = (partial(client.run_transaction, partial(order, number)) for number in range(count))
            await run_concurrently(set_prices, *orders)
            assert await client.count("orders/") == count

    run(program)


def test_a_turn_is_awaited_until_the_deadline_and_ends_with_a_move_to_other_lines(shared_member) -> None:
    with shared_member.client() as client:
        lines = turns.Lines()
        first, second, third = (turns.Turn(lines, client._inner.cluster.link) for _ in range(3))
        assert [first.join(b"a", b"b"), second.join(b"b"), third.join(b"b")] == [True, False, False]
        finish(second.wait(monotonic() + 0.01))
        assert (first.is_first, second.is_first) == (True, False)
        assert (first.join(b"c"), second.is_first, third.is_first) == (True, True, False)
        second.end(frees_all=True)
        finish(third.wait(math.inf))
        assert list(lines) == [b"c"]


def test_a_reader_does_not_wait_for_the_turn_of_a_writer(shared_member: dualmode.Member, monkeypatch) -> None:
    monkeypatch.setattr(turns.Turn, "wait", None)
    with shared_member.client(namespace=os.urandom(4).hex()) as client:

        def writer(stm: dualmode.STM) -> str | None:
            found = stm.get("key")
            stm.put("key", "2")
            if found is None:
                client.put("key", "1")
                return None
            return client.run_transaction(lambda reader: reader.get("key").text)

        assert client.run_transaction(writer) == "1"


@pytest.mark.parametrize("change", ["watched", None])
def test_a_transaction_that_keeps_losing_starts_from_the_next_change(url: str, requests, monkeypatch, change) -> None:
    """The other client changes the key once during each of the first attempts, and once for each watch."""
    with dualmode.Client(url, namespace=(prefix := os.urandom(4).hex()), timeout=600, trace=requests) as client:
        other, seen, next_event = dualmode.Client(url, namespace=prefix), [], stm_module.Feed.next

        async def change_and_wait(feed, timeout):
            await feed.begin()
            other.put("key", change) if change else other.delete("key")
            return await next_event(feed, 60)

        def update(stm: dualmode.STM) -> None:
            seen.append((found := stm.get("key")) and found.text)
            stm.put("key", "won")
            if len(seen) < 4:
                other.put("key", "read")

        monkeypatch.setattr(stm_module.Feed, "next", change_and_wait)
        monkeypatch.setattr(stm_module, "_LONGEST_DELAY_SECONDS", 0.01)
        with other:
            client.run_transaction(update)
        assert seen == [None, "read", change, change]
        assert requests == ["Range", "Txn"] * 2 + (["Watch", "Txn"] if change else ["Watch", "Range", "Txn"]) * 2


def test_slow_attempts_do_not_end_a_transaction_before_its_timeout(shared_member: dualmode.Member, monkeypatch) -> None:
    clock = stm_module.monotonic
    with shared_member.client(namespace=os.urandom(4).hex()) as client:

        def update(stm: dualmode.STM) -> None:
            version = found.version if (found := stm.get("key")) else 0
            stm.put("key", "won")
            if version < 2:
                client.put("key", "other")
                monkeypatch.setattr(stm_module, "monotonic", lambda: clock() + 400 * (version + 1))

        client.run_transaction(update, timeout=1000)
        assert client.get("key").text == "won"


def test_a_transaction_attaches_keeps_and_grants_leases(url: str) -> None:
    with dualmode.Client(url, namespace=os.urandom(4).hex()) as client, client.lease(600) as lease:
        client.put("kept", "0", lease=lease)
        granted = []

        def write(stm: dualmode.STM) -> None:
            stm.put("kept", "1", ignore_lease=True)
            stm.put("expiring", "0", ttl=499.5)
            stm.put("expiring", "1", ignore_lease=True)
            assert stm.get("kept").lease == lease.id
            granted.append(stm.get("expiring").lease)
            if len(granted) == 1:
                client.put("kept", "conflict", ignore_lease=True)
            with pytest.raises(ValueError, match="cannot be combined"):
                stm.put("other", "", lease=lease, ttl=1)

        client.run_transaction(write)
        assert [(kv.text, kv.lease) for kv in client.get_prefix("")] == [("1", granted[1]), ("1", lease.id)]
        assert (client.lease_info(granted[0]), client.lease_info(granted[1]).ttl_seconds) == (None, 500)


@pytest.mark.slow
@pytest.mark.parametrize("is_nested", [False, True])
def test_an_included_read_is_refused_because_its_size_could_hide_the_commit(is_nested: bool) -> None:
    read = dualmode.Get("", prefix=True)

    def add(stm: dualmode.STM) -> None:
        stm.put("a", str(int(stm.get("a").text) + int(stm.get("b").text)))
        stm.include(dualmode.Txn(dualmode.Key("a").is_missing, otherwise=[read]) if is_nested else read)

    with dualmode.Member(max_range_keys=2) as member, member.client() as client:
        client.transact(then=[dualmode.Put(key, "1") for key in "abc"])
        with pytest.raises((TypeError, TimeoutError)) as raised:
            client.run_transaction(add, timeout=1)
        assert (client.get("a").text, raised.type) == ("1", TypeError)


@on_every_driver
def test_concurrent_first_reads_see_one_revision(run, url: str, monkeypatch) -> None:
    """Both reads begin before either has chosen the revision, and both keys change between their responses."""
    first, second = (f"stm/{os.urandom(4).hex()}".encode() for _ in range(2))
    read, begun, seen = Cluster.read, set(), {}

    async def program(open_client: OpenClient) -> None:
        async def set_both(value: str) -> None:
            await client.transact(then=[dualmode.Put(first, value), dualmode.Put(second, value)])

        async def read_in_order(cluster, request, timeout=None):
            if request.key not in begun:
                begun.add(request.key)
                await until(lambda: second in begun if request.key == first else first in seen)
                if request.key == second:
                    await set_both("new")
            return await read(cluster, request, timeout)

        async def read_both(stm: dualmode.AsyncSTM) -> None:
            async def note(key: bytes) -> None:
                seen[key] = (await stm.get(key)).text

            await run_concurrently(partial(note, first), partial(note, second))

        async with open_client(url, timeout=60) as client:
            await set_both("old")
            monkeypatch.setattr(Cluster, "read", read_in_order)
            await client.run_transaction(read_both)

    run(program)
    assert seen == {first: "old", second: "old"}
