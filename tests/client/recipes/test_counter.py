"""The counter."""

from __future__ import annotations

import time
from contextlib import nullcontext

import pytest

import dualmode
from dualmode.client.recipes import stm
from dualmode.client.recipes.turns import Turn
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.client.relay import Relay


@on_every_driver
def test_the_additions_of_several_clients_each_get_their_own_value(run, url: str) -> None:
    key, values = unique("counter"), []

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, timeout=120) as first, open_client(url, timeout=120) as second:

            def adding(client):
                async def add() -> None:
                    values.append(await client.counter(key).add(2))

                return add

            assert await first.counter(key).get() == 0
            await run_concurrently(*[adding(first), adding(second)] * 10)
            assert (await first.counter(key).add(-41), await second.counter(key).get()) == (-1, -1)

    run(program)
    assert sorted(values) == list(range(2, 41, 2))


@pytest.mark.parametrize("stage", ["request", "response"])
def test_only_a_failed_commit_has_an_unknown_outcome(url: str, stage) -> None:
    key = unique("counter")
    with Relay(url) as relay, dualmode.Client(relay.url) as client:
        counter = client.counter(key)
        relay.inject("reset", stage, key.encode() + b"\x12")  # The value follows the key only in the put.
        with pytest.raises(dualmode.UnknownOutcomeError) as caught:
            counter.add()
        assert (caught.value.is_outage, counter.get()) == (True, stage == "response")
        relay.is_partitioned = True
        with pytest.raises(dualmode.EtcdError) as caught:
            counter.add(timeout=0.1)
        assert not isinstance(caught.value, dualmode.UnknownOutcomeError)


def test_a_counter_keeps_the_lease_of_its_first_addition(url: str) -> None:
    key = unique("counter")
    with dualmode.Client(url) as client:
        counter = client.counter(key, ttl=LONG_TTL)
        counter.add()
        lease = client.get(key).lease
        assert (counter.add(), client.get(key).lease, client.lease_info(lease).ttl_seconds) == (2, lease, LONG_TTL)
        client.revoke_lease(lease)
        assert counter.add() == 1


def test_a_counter_refuses_what_is_no_integer(shared_member: dualmode.Member) -> None:
    with shared_member.client() as client:
        counter = client.counter(key := unique("counter"))
        with pytest.raises(TypeError):
            counter.add(0.5)
        client.put(key, "many")
        for call in (counter.add, counter.get):
            with pytest.raises(ValueError, match="no decimal integer"):
                call()
        assert client.get(key).text == "many"


@pytest.mark.parametrize(("timeout", "left_seconds", "is_sent"), [(100, 5, False), (100, 30, True), (12, 5, True)])
def test_an_addition_that_gets_its_turn_too_late_sends_nothing(url, monkeypatch, timeout, left_seconds, is_sent):
    """A commit takes 2 s. In the last row that is a large part of the timeout, as after one commit in a failover."""
    key, now = unique("counter"), [time.monotonic()]

    async def wait(turn, deadline):
        now[0] = deadline - left_seconds

    def join(turn, *keys):
        real_join(turn, *keys)
        turn.commit_seconds = 2.0
        return False

    real_join = Turn.join
    monkeypatch.setattr(Turn, "join", join)
    monkeypatch.setattr(Turn, "wait", wait)
    monkeypatch.setattr(stm, "monotonic", lambda: now[0])
    with dualmode.Client(url) as client:
        with nullcontext() if is_sent else pytest.raises(TimeoutError, match="nothing was written"):
            client.counter(key).add(timeout=timeout)
        assert client.counter(key).get() == is_sent
