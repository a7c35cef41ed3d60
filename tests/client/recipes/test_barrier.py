"""The barrier."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from threading import BrokenBarrierError

import pytest

import dualmode
from dualmode.client.core import watching
from dualmode.client.recipes import barrier as barriers
from dualmode.client.recipes import leases
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.client.relay import Relay
from tests.harness.waiting import eventually

PARTIES = "phases/barrier/parties/"


@pytest.fixture(autouse=True, params=[1, barriers._GATED_PARTIES], ids=["always gated", "default"])
def gated_parties(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each test with a gate too, which small groups do not have otherwise."""
    monkeypatch.setattr(barriers, "_GATED_PARTIES", request.param)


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


def test_a_party_whose_lease_ends_before_the_group_is_complete_is_not_counted(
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


def test_a_phase_sends_each_party_a_few_events(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    size, events, event_of = 12, [], watching.event_of
    with ThreadPoolExecutor(size) as pool, dualmode.Client(url, namespace=unique("barriers")) as client:
        parties, waits = group(client, pool, size), []
        monkeypatch.setattr(watching, "event_of", lambda message: events.append(message) or event_of(message))
        for party in parties:
            waits.append(pool.submit(party.wait, 60))
            eventually(lambda: sum(kv.version for kv in client.get_prefix(PARTIES)) == size + len(waits), "it waits")
        assert [one.result() for one in waits] == [None] * size
    assert len(events) <= 2 * size


def test_only_a_large_group_has_a_gate(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    list(pool.map(dualmode.Barrier.wait, group(client, pool, 4)))
    assert client.count("phases/barrier/gates/") == (barriers._GATED_PARTIES == 1)


def wait_in_turn(client: dualmode.Client, pool: ThreadPoolExecutor, parties: list[dualmode.Barrier]) -> list:
    """Let the parties of a new group begin to wait one after another, and return the results."""
    waits = []
    for party in parties:
        waits.append(pool.submit(party.wait, 60))
        eventually(lambda: [kv.version for kv in client.get_prefix(PARTIES)].count(2) == len(waits), "it waits")
    return waits


@pytest.mark.parametrize("dead_version", [1, 2])
def test_a_death_reaches_the_parties_at_the_gate(client, pool: ThreadPoolExecutor, dead_version: int) -> None:
    """The dead party is the one that has not arrived, or the first that has."""
    waits = wait_in_turn(client, pool, group(client, pool, 4)[:3])
    keys = client.get_prefix(PARTIES, sort_by="mod_revision")
    client.revoke_lease(next(kv.lease for kv in keys if kv.version == dead_version))
    assert [type(one.exception(60)) for one in waits] == [BrokenBarrierError] * 3


def test_a_party_that_knows_no_gate_completes_a_phase(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    """A party of 0.12.0 only rewrites its key."""
    waits = wait_in_turn(client, pool, group(client, pool, 3)[:2])
    last = next(kv for kv in client.get_prefix(PARTIES) if kv.version == 1)
    client.put(last.key, last.value, lease=last.lease)
    client.revoke_lease(last.lease)
    assert [one.result() for one in waits] == [None, None]


def test_a_stalled_first_party_makes_no_other_time_out(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    """The first party arrives and closes the gate, but never opens it."""
    _, second, last = parties = group(client, pool, 3)
    keys = [one._inner._own_key.decode() for one in parties]
    first, gate = client.get(keys[0]), min(keys).replace("/parties/", "/gates/")
    client.transact(then=[dualmode.Put(key, value, lease=first.lease) for key, value in [first[:2], (gate, "1")]])
    waiting = pool.submit(second.wait, 2)
    eventually(lambda: client.get(keys[1]).version == 2, "it waits")
    last.wait(0)
    waiting.result()


def test_the_last_party_of_a_phase_needs_no_time_to_wait(client: dualmode.Client, pool: ThreadPoolExecutor) -> None:
    first, last = group(client, pool, 2)
    (waiting,) = wait_in_turn(client, pool, [first])
    last.wait(0)
    waiting.result()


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


def test_the_party_that_completes_a_group_needs_no_time_to_wait(
    client: dualmode.Client, pool: ThreadPoolExecutor
) -> None:
    first = pool.submit(client.barrier("phases", 2, ttl=LONG_TTL).__enter__)
    eventually(lambda: client.count(PARTIES), "the party waits")
    with client.barrier("phases", 2, timeout=0) as last:
        list(pool.map(dualmode.Barrier.wait, [first.result(60), last], [60, 60]))


@contextmanager
def compacting_client(method: str, meanwhile: Callable[[dualmode.Client], object]) -> Iterator[dualmode.Client]:
    """Yield a client whose first call of `method` is overtaken by `meanwhile` and then by a compaction."""
    pending = [meanwhile]
    with dualmode.Member() as member, member.client() as other:

        def trace(call: dualmode.Call) -> AbstractContextManager[None]:
            if call.method.endswith(method) and pending:
                pending.pop()(other)
                other.put("other", "1")
                other.compact(other.put("other", "2").revision)
            return nullcontext()

        with member.client(trace=trace) as client:
            yield client


@pytest.mark.slow
@pytest.mark.parametrize("method", ["Range", "Watch"])
def test_a_party_outlasts_a_compaction(pool: ThreadPoolExecutor, method: str) -> None:
    def second_party(other: dualmode.Client) -> None:
        with other.barrier("phases", 2) as barrier:
            barrier.wait(60)

    def start_second(other: dualmode.Client) -> None:
        pool.submit(second_party, other)
        eventually(lambda: any(kv.version == 2 for kv in other.get_prefix(PARTIES)), "the second party waits")

    with compacting_client(method, start_second) as client, client.barrier("phases", 2) as first:
        first.wait(60)


@pytest.mark.slow
def test_a_party_that_has_missed_its_group_does_not_take_the_next_for_its_own(pool: ThreadPoolExecutor) -> None:
    def form_two_groups(other: dualmode.Client) -> None:
        other.barrier("phases", 2, ttl=LONG_TTL).__enter__()
        group(other, pool, 2)

    with (
        compacting_client("Watch", form_two_groups) as client,
        pytest.raises(BrokenBarrierError, match="compacted"),
        client.barrier("phases", 2),
    ):
        pass


@pytest.mark.slow
def test_a_restore_that_forgets_an_arrival_breaks_the_barrier(tmp_path: Path) -> None:
    data, saved = tmp_path / "data", tmp_path / "saved"
    with (
        dualmode.Member(data_dir=data, unsafe_no_fsync=False) as member,
        member.client(timeout=60) as client,
        client.barrier("phases", 1, ttl=LONG_TTL) as barrier,
    ):
        member.kill()
        shutil.copytree(data, saved)
        member.start()
        barrier.wait(0)
        member.kill()
        shutil.rmtree(data)
        saved.rename(data)
        member.start()
        with pytest.raises(BrokenBarrierError, match="restored"):
            barrier.wait(0)


@pytest.mark.parametrize("size", [1, 2])
def test_a_running_group_repairs_the_record_that_a_restore_has_rewound(client, pool, size) -> None:
    """A restore keeps the parties' keys, which have leases. A newcomer must neither join them nor wait for them."""
    running = group(client, pool, size)
    client.delete("phases/barrier/formed")
    newcomers = pool.submit(group, client, pool, size)
    eventually(lambda: client.count(PARTIES) == 2 * size, "the newcomers have entered")
    with ThreadPoolExecutor(size) as others:
        list(others.map(lambda party: party.wait(60), running))
    list(pool.map(lambda party: party.wait(60), newcomers.result(60)))


def test_a_newcomer_forms_no_group_with_a_party_whose_record_a_restore_has_removed(client, pool) -> None:
    left, stayed = group(client, pool, 2)
    list(pool.map(lambda party: party.wait(60), (left, stayed)))
    left.__exit__(None, None, None)
    client.delete("phases/barrier/formed")
    with pytest.raises(TimeoutError), client.barrier("phases", 2, timeout=0.5):
        pass


@pytest.mark.parametrize("is_same_object", [True, False])
def test_an_attempt_whose_lease_could_not_be_revoked_is_no_party(url: str, monkeypatch, is_same_object: bool) -> None:
    async def fail(*_: object) -> None:
        raise dualmode.EtcdError(dualmode.Code.UNAVAILABLE, "an outage")

    with dualmode.Client(url, namespace=unique("barriers")) as client:
        barrier = client.barrier("phases", 2, ttl=LONG_TTL, timeout=0.2)
        with monkeypatch.context() as patch:
            patch.setattr(leases, "revoke_lease", fail)
            with pytest.raises(TimeoutError):
                barrier.__enter__()
        assert client.count(PARTIES) == 1
        with pytest.raises(TimeoutError):
            (barrier if is_same_object else client.barrier("phases", 2, ttl=LONG_TTL, timeout=0.2)).__enter__()


def test_a_party_does_not_revoke_the_leases_that_others_have_revoked_meanwhile(shared_member: dualmode.Member) -> None:
    methods: list[str] = []

    def let_the_others_finish(call: dualmode.Call) -> AbstractContextManager[None]:
        methods.append(call.method.rpartition("/")[2])
        leaving.clear()
        return nullcontext()

    with shared_member.client(namespace=unique("barriers"), trace=let_the_others_finish) as client:
        leaving = barriers.state_of(client._inner.cluster).unrevoked_parties
        leaving.update(leases.new_lease_id() for _ in range(5))
        with client.barrier("phases", 1):
            assert methods.count("LeaseRevoke") == 1
