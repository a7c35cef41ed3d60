"""The barrier."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import BrokenBarrierError

import pytest

import dualmode
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.client.relay import Relay
from tests.harness.waiting import eventually

PARTIES = "phases/barrier/parties/"


@pytest.fixture
def client(shared_member: dualmode.Member) -> Iterator[dualmode.Client]:
    with shared_member.client(namespace=unique("barriers")) as client:
        yield client


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as pool:
        yield pool


def group(client: dualmode.Client, pool: ThreadPoolExecutor, size: int) -> list[dualmode.Barrier]:
    return list(
        pool.map(dualmode.Barrier.__enter__, [client.barrier("phases", size, ttl=LONG_TTL) for _ in range(size)])
    )


@on_every_driver
def test_no_party_begins_a_phase_before_all_have_ended_the_last(run, url: str) -> None:
    """Each party enters again straight away, while others may still be in the former block."""
    phases = []

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, namespace=unique("barriers")) as client:

            async def party() -> None:
                barrier = client.barrier("phases", 3, ttl=LONG_TTL)
                for first in (0, 3):
                    phases.append(first)
                    async with barrier:
                        for phase in (first + 1, first + 2):
                            phases.append(phase)
                            await barrier.wait(60)

            await run_concurrently(*[party] * 3)
            assert await client.count("") == 0

    run(program)
    assert phases == sorted([*range(6)] * 3)


def test_further_parties_form_the_next_group(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    first = group(client, pool, 2)
    with pytest.raises(TimeoutError), client.barrier("phases", 2, timeout=0.05):
        pass
    second = group(client, pool, 2)
    first[0].__exit__(None, None, None)
    list(pool.map(dualmode.Barrier.wait, second, [60, 60]))
    with pytest.raises(BrokenBarrierError, match="died or left"):
        first[1].wait(60)


def test_a_party_that_dies_breaks_the_barrier_for_waiting_and_later_parties(
    client: dualmode.Client, pool: ThreadPoolExecutor
) -> None:
    parties = group(client, pool, 3)
    waiting = pool.submit(parties[0].wait)
    eventually(lambda: any(kv.version == 2 for kv in client.get_prefix(PARTIES)), "one party waits")
    client.revoke_lease(next(kv.lease for kv in client.get_prefix(PARTIES) if kv.version == 1))
    assert isinstance(waiting.exception(60), BrokenBarrierError)
    for party in parties:
        with pytest.raises(BrokenBarrierError):
            party.wait(60)


def test_a_party_that_dies_before_the_group_is_complete_is_not_counted(
    client: dualmode.Client, pool: ThreadPoolExecutor
) -> None:
    dead = pool.submit(client.barrier("phases", 2).__enter__)
    client.revoke_lease(eventually(lambda: client.get_prefix(PARTIES), "the party waits")[0].lease)
    assert isinstance(dead.exception(60), BrokenBarrierError)
    list(pool.map(dualmode.Barrier.wait, group(client, pool, 2), [60, 60]))


def test_a_party_that_times_out_breaks_the_barrier(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    impatient, late = group(client, pool, 2)
    with pytest.raises(TimeoutError, match="other parties"):
        impatient.wait(0)
    with pytest.raises(BrokenBarrierError):
        late.wait(60)


def test_an_arrival_whose_response_is_lost_counts_once(shared_member: dualmode.Member) -> None:
    with (
        Relay(shared_member.url) as relay,
        dualmode.Client(relay.url, namespace=unique("barriers")) as client,
        client.barrier("phases", 1, ttl=LONG_TTL) as barrier,
    ):
        relay.inject("reset", "response", b"parties=1")
        barrier.wait(60)
        assert (relay.was_injected, client.get_prefix(PARTIES)[0].version) == (True, 2)


def test_wrong_uses_raise(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    for error, parties in [(ValueError, 0), (TypeError, 1.5)]:
        with pytest.raises(error):
            client.barrier("phases", parties)
    barrier = client.barrier("phases", 2)
    with pytest.raises(RuntimeError, match="needs a `with` block"):
        barrier.wait()
    entering = pool.submit(barrier.__enter__)
    eventually(lambda: client.count(PARTIES), "the party waits")
    with pytest.raises(RuntimeError, match="already in use"), barrier:
        pass
    with pytest.raises(ValueError, match="parties=2"), client.barrier("phases", 3):
        pass
    with client.barrier("phases", 2):
        assert entering.result(60) is barrier
