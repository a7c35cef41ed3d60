"""The work queue's delays, failed items, IDs and transactions. Most tests set the queue's clock instead of waiting."""

from __future__ import annotations

import math
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from time import monotonic

import pytest

import dualmode
from dualmode import Key, Put
from dualmode.client.recipes import paging, work_queue, work_timers
from dualmode.client.recipes.client_state import state_of
from dualmode.client.recipes.work_clock import Record
from tests.client.authentication import enable_authentication
from tests.client.programs import OpenClient, on_every_driver
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.client.recipes.queues import drain, holder_lease, waiting_workers
from tests.client.relay import Relay
from tests.member.restore.commands import run

CLOCK = "jobs/queue/clock"
HOUR = 3600


@pytest.fixture
def namespace() -> str:
    return unique("jobs") + "/"


@pytest.fixture
def client(url: str, namespace: str, requests) -> Iterator[dualmode.Client]:
    with dualmode.Client(url, namespace=namespace, trace=requests) as client:
        yield client


def record_of(client) -> Record:
    return Record(*map(int, client.get(CLOCK).text.split()))


def pass_time(client, seconds: int) -> None:
    """Move the queue's clock, and let the client forget its last reading."""
    record = record_of(client)
    client.put(CLOCK, b"%d %d %d %d" % record._replace(started_seconds=record.started_seconds + seconds))
    state_of(client._inner.cluster).hints.cache_clear()


def listed(queue, state) -> list[tuple[str, int]]:
    found = [(entry.text, entry.attempts) for entry in queue.entries(state)]
    assert queue.count(state) == len(found)
    return found


def remaining_keys(client) -> set[str]:
    names = {kv.name.removeprefix("jobs/queue/") for kv in client.get_prefix("jobs/")}
    return {name for name in names if not name.startswith("done/")} - {"tail", "clock", "stopwatch"}


def test_many_delays_end_together_under_half_the_default_operation_limit() -> None:
    with dualmode.Member(max_txn_ops=64) as member, member.client() as client:
        queue, values = client.queue("jobs"), [str(number) for number in range(40)]
        for value in values:
            queue.put(value, delay=HOUR)
        pass_time(client, 2 * HOUR)
        assert drain(queue) == values


def test_a_delayed_item_blocks_no_other_and_then_takes_its_place(client) -> None:
    queue = client.queue("jobs")
    for value, delay in [("late", 2 * HOUR), ("first", HOUR), ("now", 0)]:
        queue.put(value, delay=delay)
    assert (listed(queue, "delayed"), queue.count()) == ([("first", 0), ("late", 0)], 3)
    pass_time(client, HOUR - 100)
    assert drain(queue) == ["now"]
    queue.put("second")
    pass_time(client, 101)
    assert drain(queue) == ["first", "second"]
    pass_time(client, HOUR)
    assert drain(queue) == ["late"]
    assert remaining_keys(client) == set()


@pytest.mark.slow
@on_every_driver
def test_a_waiting_worker_gets_an_item_after_its_delay(run, url: str, namespace: str) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(url, namespace=namespace) as client:
            queue, began = client.queue("jobs", ttl=LONG_TTL), monotonic()
            await queue.put("1", delay=0.9)
            async with await queue.take(60) as item:
                assert monotonic() - began >= 0.9
                assert await item.finish()

    run(program)


@pytest.mark.slow
def test_workers_that_already_wait_notice_a_delayed_item(client) -> None:
    with ThreadPoolExecutor(6) as pool:
        workers = waiting_workers(client, pool, 6)
        for number in range(6):
            client.queue("jobs").put(str(number), delay=1)
        assert len({worker.result(60).text for worker in workers}) == 6


def test_more_items_than_a_batch_become_due_together_or_far_apart(client, monkeypatch) -> None:
    monkeypatch.setattr(work_timers, "_BATCH_TIMERS", 2)
    queue, delays = client.queue("jobs"), [900, 100, 100, 100, 100, 100, 105, 500, 2 * HOUR]
    client.transact(then=[queue.prepare(str(number), delay=delay) for number, delay in enumerate(delays)])
    pass_time(client, HOUR)
    assert sorted(drain(queue)) == list("01234567")
    assert (listed(queue, "delayed"), client.count("jobs/queue/line/due/")) == ([("8", 0)], 1)


@pytest.mark.parametrize("change", ["put", "remove"])
@pytest.mark.parametrize("has_later_item", [False, True])
def test_timers_that_change_while_a_worker_fires_them(client, monkeypatch, change, has_later_item) -> None:
    queue, firing = client.queue("jobs"), work_timers._firing
    queue.put("first", delay=100)
    if has_later_item:
        queue.put("later", delay=9 * HOUR)
    pass_time(client, 200)

    def change_first(*arguments):
        monkeypatch.undo()
        if change == "put":
            queue.put("meanwhile", delay=HOUR)
        else:
            assert queue.remove(next(queue.entries("delayed")))
        return firing(*arguments)

    monkeypatch.setattr(work_timers, "_firing", change_first)
    assert drain(queue) == (["first"] if change == "put" else [])
    pass_time(client, 2 * HOUR)
    assert drain(queue) == (["meanwhile"] if change == "put" else [])


def test_a_timer_that_starts_after_a_worker_has_found_none_is_not_forgotten(client, monkeypatch) -> None:
    queue, firing = client.queue("jobs"), work_timers._firing
    queue.put("removed", delay=100)
    assert queue.purge("delayed") == 1
    pass_time(client, 200)

    def put_first(*arguments):
        monkeypatch.undo()
        queue.put("meanwhile", delay=100)
        return firing(*arguments)

    monkeypatch.setattr(work_timers, "_firing", put_first)
    assert drain(queue) == []
    pass_time(client, 200)
    assert drain(queue) == ["meanwhile"]


def test_delayed_items_cost_a_worker_no_requests_and_no_keys(client, requests, monkeypatch) -> None:
    def cost() -> tuple[int, int]:
        requests.clear()
        counts.clear()
        for _ in range(3):
            queue.put("now")
            assert queue.take(0).finish()
        return len(requests), sum(counts)

    queue, counts, begin_with = client.queue("jobs", ttl=LONG_TTL), [], paging.Pages.begin_with
    monkeypatch.setattr(work_timers, "SAVE_SECONDS", HOUR)
    monkeypatch.setattr(paging.Pages, "begin_with", lambda *args: counts.append(args[1].count) or begin_with(*args))
    plain_requests, plain_keys = [cost(), cost()][1]
    for number in range(12):
        queue.put("later", delay=2 * HOUR - number)
    assert client.count("jobs/queue/line/due/") == 1
    pass_time(client, 100)
    assert [cost(), cost()][1] == (plain_requests, plain_keys + 3)  # the reminder


def test_an_item_is_given_back_with_a_delay_until_it_has_failed(client) -> None:
    queue = client.queue("jobs", max_attempts=3)
    queue.put("bad", priority=-1)
    for attempt in (1, 2, 3):
        queue.put("good")
        with queue.take(0) as item:
            assert (item.text, item.attempts) == ("bad", attempt)
            item.release(delay=HOUR)
            assert not item.finish(Put("result", ""))
        assert drain(queue) == ["good"]
        assert listed(queue, "delayed") == [("bad", attempt)] * (attempt < 3)
        pass_time(client, 2 * HOUR)
    assert (drain(queue), queue.count(), listed(queue, "failed")) == ([], 0, [("bad", 3)])
    queue.put("good")
    (entry,) = queue.entries("failed")
    assert [queue.requeue(entry), queue.requeue(entry), queue.remove(entry)] == [True, False, False]
    assert listed(queue, "ready") == [("bad", 0), ("good", 0)]


@pytest.mark.parametrize("end", ["exception", "death"])
def test_an_item_that_ends_each_worker_is_set_aside(client, end: str) -> None:
    queue = client.queue("jobs", ttl=LONG_TTL, max_attempts=2)
    queue.put("poison")
    queue.put("next")
    for _ in range(2):
        item = queue.take(0)
        if end == "death":
            client.revoke_lease(holder_lease(client))
        else:
            with suppress(ZeroDivisionError), item:
                raise ZeroDivisionError
    assert queue.count("failed") == (end == "exception")
    assert (drain(queue), listed(queue, "failed")) == (["next"], [("poison", 2)])


def test_a_worker_that_has_lost_its_item_neither_delays_it_nor_sets_it_aside(client) -> None:
    client.queue("jobs").put("1")
    for options in ({}, {"max_attempts": 2}):
        lost = client.queue("jobs", ttl=LONG_TTL, **options).take(0)
        client.revoke_lease(holder_lease(client))
        lost.release(delay=HOUR)
    assert listed(client.queue("jobs"), "ready") == [("1", 2)]


@pytest.mark.parametrize("stage", ["request", "response"])
def test_a_release_with_a_delay_is_repeated_after_a_failure(client, url: str, namespace: str, stage: str) -> None:
    client.queue("jobs").put("1")
    with Relay(url) as relay, dualmode.Client(relay.url, namespace=namespace) as relayed:
        item = relayed.queue("jobs", ttl=LONG_TTL).take()
        relay.inject("reset", stage, b"queue/delayed/")
        item.release(delay=HOUR)
        assert (relay.was_injected, listed(client.queue("jobs"), "delayed")) == (True, [("1", 1)])


@pytest.mark.slow
def test_a_release_raises_if_it_cannot_store_its_delay_but_not_if_it_cannot_set_aside(client, url, namespace) -> None:
    client.queue("jobs").put("1")
    with Relay(url) as relay, dualmode.Client(relay.url, namespace=namespace) as relayed:
        item = relayed.queue("jobs", ttl=LONG_TTL).take()
        relay.inject("drop", "request", b"queue/clock")
        with pytest.raises(dualmode.EtcdError):
            item.release(delay=HOUR, timeout=0.2)
    client.delete_prefix("jobs/queue/line/held/")
    with Relay(url) as relay, dualmode.Client(relay.url, namespace=namespace) as relayed:
        item = relayed.queue("jobs", ttl=LONG_TTL, max_attempts=2).take()
        relay.inject("drop", "request", b"queue/failed/")
        item.release()
        assert relay.was_injected


def test_each_state_is_listed_and_purged_alone(client, monkeypatch) -> None:
    monkeypatch.setattr("dualmode.client.recipes.work_entries._PAGE_KEYS", 2)
    queue = client.queue("jobs", ttl=LONG_TTL, max_attempts=1)
    for number in range(3):
        queue.put(f"failed{number}")
        queue.take(0).release()
    queue.put("held")
    stale, held = next(queue.entries("ready")), queue.take(0)
    assert not queue.remove(stale)
    for number in range(3):
        queue.put(f"ready{number}", id=f"id{number}")
        queue.put(f"delayed{number}", delay=HOUR)
    assert queue.count() == 7
    for state in ("ready", "delayed", "failed"):
        assert listed(queue, state) == [(f"{state}{number}", int(state == "failed")) for number in range(3)]
        assert queue.remove(next(queue.entries(state)))
        assert (queue.purge(state), listed(queue, state)) == (2, [])
    assert held.finish()
    pass_time(client, 2 * HOUR)
    assert (drain(queue), remaining_keys(client)) == ([], set())


def test_a_purge_reads_one_page_for_many_transactions(client, requests) -> None:
    """etcd visits all remaining keys for each page, to count them."""
    for start in range(0, 200, 50):
        names = [f"jobs/queue/{kind}/{start + number}" for number in range(50) for kind in ("failed", "values")]
        client.transact(then=[Put(name, "1") for name in names])
    requests.clear()
    assert client.queue("jobs").purge("failed") == 200
    assert len(requests) == 1 + 4
    assert remaining_keys(client) == set()


def test_a_delayed_item_can_be_made_ready(client) -> None:
    queue = client.queue("jobs")
    queue.put("1", delay=HOUR)
    assert queue.requeue(next(queue.entries("delayed")))
    assert drain(queue) == ["1"]
    pass_time(client, 2 * HOUR)
    assert drain(queue) == []


def test_items_are_added_with_a_transaction_or_not_at_all(client) -> None:
    orders, mails = client.queue("orders"), client.queue("mails")
    assert not client.transact(Key("missing").exists, [orders.prepare("refused")])
    assert client.transact(Key("missing").is_missing, [orders.prepare("a"), orders.prepare("b")])

    def order(stm: dualmode.STM) -> None:
        if stm.get("stock") is None:
            client.put("stock", "1")  # The first attempt conflicts.
        stm.include(orders.prepare("c"))

    client.run_transaction(order)
    (lost := orders.take(0)).release()
    assert not lost.finish(mails.prepare("lost"))
    while item := orders.take(0):
        assert item.finish(mails.prepare(item.text))
    assert drain(mails) == ["a", "b", "c"]


def test_prepared_items_keep_their_order_among_others_whatever_the_clocks(client, monkeypatch) -> None:
    for number, clock in enumerate([None, 10**15, None, None, 1, None, 2, None]):
        monkeypatch.setattr(work_queue, "time_ns", lambda clock=clock: clock)
        monkeypatch.setattr(work_queue, "_PREPARED", iter([100 - number]))  # Each process counts for itself.
        queue = client.queue("jobs")
        queue.put(str(number)) if clock else client.transact(then=[queue.prepare(str(number))])
    monkeypatch.undo()
    assert drain(queue) == list("01234567")


@pytest.mark.parametrize("first_id", [None, "first"])
def test_new_items_follow_those_that_were_imported_from_a_higher_revision(client, first_id) -> None:
    queue = client.queue("jobs")
    queue.put("1", id=first_id)
    queue.put("2", id="second")
    exported = [kv for kv in client.get_prefix("jobs/") if not kv.lease]
    client.delete_prefix("jobs/")
    client.transact(then=[Put(kv.key.replace(b"-r00", b"-r01"), kv.value) for kv in exported])
    queue.put("3", id="third")
    queue.put("4")
    assert drain(queue) == ["1", "2", "3", "4"]


def test_a_prepared_item_that_is_sent_again_while_it_waits_counts_no_attempt(client) -> None:
    adding = client.queue("jobs").prepare("1")
    assert [bool(client.transact(then=[adding]).responses[0]) for _ in range(2)] == [True, False]
    assert listed(client.queue("jobs"), "ready") == [("1", 0)]


def test_a_put_with_an_id_can_be_repeated_for_five_minutes(client, url: str, namespace: str) -> None:
    queue = client.queue("jobs")
    with Relay(url) as relay, dualmode.Client(relay.url, namespace=namespace) as relayed:
        relay.inject("reset", "response", b"payload")
        with pytest.raises(dualmode.UnknownOutcomeError):
            relayed.queue("jobs").put("payload", id="order-1")
    queue.put("payload", id="order-1")
    queue.put("other", id="order-2")
    assert drain(queue) == ["payload", "other"]
    pass_time(client, 240)
    assert drain(queue) == []
    queue.put("payload", id="order-1")
    pass_time(client, 75)
    assert (drain(queue), remaining_keys(client)) == ([], set())
    queue.put("new", id="order-1")
    assert drain(queue) == ["new"]


def test_a_put_returns_whether_it_has_added_its_item(client) -> None:
    queue = client.queue("jobs")
    options = [{}, {"delay": 60}, {"id": "a"}, {"id": "a"}, {"id": "a", "delay": 60}, {"id": "b", "delay": 60}]
    assert [queue.put("1", **each) for each in options] == [True, True, True, False, False, True]
    assert queue.count() == 4


@pytest.mark.parametrize("earlier_ids", [0, 5])
def test_an_old_id_is_free_again_although_no_worker_has_run(client, monkeypatch, earlier_ids: int) -> None:
    monkeypatch.setattr(work_timers, "_BATCH_TIMERS", 2)
    queue = client.queue("jobs")
    for number in range(earlier_ids):
        queue.put("earlier", id=str(number))
        pass_time(client, 1)
    queue.put("monday", id="daily")
    drain(queue)
    pass_time(client, 24 * HOUR)
    queue.put("tuesday", id="daily")
    assert drain(queue) == ["tuesday"]
    queue.put("repeated", id="daily")  # The timer of Monday's ID must not have ended Tuesday's.
    assert drain(queue) == []


def test_producers_remove_old_ids_if_no_worker_does(client) -> None:
    queue = client.queue("jobs")
    for number in range(12):
        queue.put("1", id=str(number))
        pass_time(client, 200)
    assert queue.purge("ready") == 12
    assert client.count("jobs/queue/ids/") == client.count("jobs/queue/delayed/") <= 3


@pytest.mark.parametrize("change", ["nothing", "term", "lease"])
def test_the_clock_keeps_its_time_and_one_lease(client, change: str) -> None:
    queue = client.queue("jobs")
    queue.put("1", delay=HOUR)
    pass_time(client, 1000)
    assert drain(queue) == []
    before = record_of(client)
    assert before.saved_seconds >= 1000
    if change == "term":
        client.put(CLOCK, b"%d %d %d %d" % before._replace(term=before.term + 1))
    elif change == "lease":
        client.revoke_lease(before.lease)
    queue.put("2", delay=HOUR)
    after = record_of(client)
    assert before.saved_seconds <= after.saved_seconds < before.saved_seconds + 100
    assert (after.lease == before.lease) == bool(client.lease_info(before.lease)) == (change == "nothing")
    assert client.get("jobs/queue/stopwatch").lease == after.lease


def test_producers_that_start_the_clock_together_leave_one_lease(client) -> None:
    leases = set(client.leases())
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda value: client.queue("jobs").put(value, delay=HOUR), "01234567"))
    assert set(client.leases()) - leases == {record_of(client).lease}


@pytest.mark.parametrize(
    ("remaining", "term", "expected"),
    [
        (10_000 - 50, 7, (149, True)),
        (10_000 - 31, 7, (130, True)),
        (10_000 - 30, 7, (130, False)),
        (10_000 - 50, 8, (149, False)),
        (10_001, 8, (130, False)),
        (2**33, 7, (130, False)),  # etcd's leader before it has taken over the leases
        (-1, 7, (130, False)),
        (10_000 - 3600, 7, (3699, True)),
        (0, 7, (10_099, False)),
    ],
)
def test_the_clock_never_gains_time_or_goes_back(remaining: int, term: int, expected) -> None:
    stopwatch = dualmode.api.etcdserverpb.LeaseTimeToLiveResponse(TTL=remaining, grantedTTL=10_000)
    stopwatch.header.raft_term = term
    assert Record(lease=1, term=7, started_seconds=100, saved_seconds=130).read(stopwatch) == expected


@pytest.mark.slow
def test_a_restart_does_not_start_a_delay_again() -> None:
    with dualmode.Member() as member, member.client(timeout=60) as client:
        queue = client.queue("jobs")
        queue.put("1", delay=HOUR)
        pass_time(client, HOUR - 1)
        queue.put("2", delay=HOUR)
        member.stop()
        member.start()
        assert queue.take(60).text == "1"


@pytest.mark.slow
def test_a_rewind_returns_items_to_their_states_and_forgets_later_ids(tmp_path) -> None:
    with dualmode.Member() as member, member.client(timeout=60) as client:
        queue = client.queue("jobs", ttl=LONG_TTL, max_attempts=1)
        queue.put("failed")
        queue.take(0).release()
        queue.put("delayed", delay=HOUR, id="earlier")
        client.snapshot(tmp_path / "snapshot.db")
        queue.put("undone", id="later")
        queue.requeue(next(queue.entries("failed")))
        pass_time(client, HOUR + 1)
        held = [queue.take(0) for _ in range(3)]
        run("restore", tmp_path / "snapshot.db", "--apply", "--endpoints", member.url)
        assert [item.finish() for item in held] == [False] * 3
        queue.put("duplicate", id="earlier")
        queue.put("again", id="later")
        assert (drain(queue), listed(queue, "failed")) == (["again"], [("failed", 1)])
        pass_time(client, HOUR + 1)
        assert drain(queue) == ["delayed"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"max_range_keys": 1}, {"max_range_bytes": 1}])
def test_a_user_needs_only_the_queues_prefix_whatever_the_limits_on_ranges(options) -> None:
    with dualmode.Member(**options) as member:
        with member.client() as root:
            root.users.add("app", "secret")
            root.users.add_role("app")
            root.users.grant_role("app", "app")
            root.users.grant_permission("app", "jobs/queue/", prefix=True)
            enable_authentication(root, "x")
        with member.client(user="app", password="secret") as client:
            queue = client.queue("jobs", max_attempts=2)
            client.transact(then=[queue.prepare(value, delay=100, id=value) for value in "abc"])
            for _ in range(2):
                pass_time(client, HOUR)
                for _ in range(3):
                    queue.take(0).release(delay=100)
            assert listed(queue, "failed") == [(value, 2) for value in "abc"]
            assert (queue.purge("failed"), drain(queue)) == (3, [])


def test_a_wrong_argument_raises_and_changes_nothing(client) -> None:
    queue, other = client.queue("jobs"), client.queue("other")
    queue.put("held")
    other.put("1")
    item, (entry,) = queue.take(), other.entries("ready")
    for error, call in [
        (ValueError, lambda: client.queue("jobs", max_attempts=0)),
        (TypeError, lambda: client.queue("jobs", max_attempts=1.5)),
        *((ValueError, lambda delay=delay: queue.put("1", delay=delay)) for delay in (-1, math.nan, 367 * 24 * HOUR)),
        (ValueError, lambda: queue.put("1", id="")),
        (TypeError, lambda: queue.put("1", id=1)),
        (ValueError, lambda: queue.prepare("1", priority=2**31)),
        (ValueError, lambda: item.release(delay=-1)),
        *((ValueError, lambda call=call: call("dead")) for call in (queue.count, queue.entries, queue.purge)),
        (ValueError, lambda: queue.remove(entry)),
        (ValueError, lambda: other.requeue(entry)),
        (TypeError, lambda: client.run_transaction(lambda stm: stm.include("1"))),
    ]:
        with pytest.raises(error):
            call()
    assert (queue.count(), other.count(), item.finish()) == (1, 1, True)


@pytest.mark.slow
@pytest.mark.full
def test_all_members_read_one_clock_which_continues_under_a_new_leader() -> None:
    with dualmode.Cluster(3) as cluster, ExitStack() as stack:
        clients = [stack.enter_context(member.client(timeout=60)) for member in cluster.members]
        leases = set()
        for client in clients * 2:
            client.queue("jobs").put("1", delay=HOUR)
            leases.add((record_of(client).term, record_of(client).lease))
        assert len(leases) == len(dict(leases))  # Only an election replaces the stopwatch.
        pass_time(client, HOUR - 1)
        client.queue("jobs").put("2", delay=HOUR)
        with cluster.leader.client(timeout=60) as leader:
            leader.move_leader(next(one for one in leader.members() if one.id != leader.status().member_id))
        assert client.queue("jobs").take(60).text == "1"
        assert record_of(client).term > max(leases)[0]


def test_a_put_that_cannot_store_the_clock_adds_no_item_and_leaves_no_lease(url: str, namespace: str) -> None:
    def refuse_writes(call):
        if call.method.endswith("/Txn"):
            raise dualmode.EtcdError(dualmode.Code.PERMISSION_DENIED, "refused")
        return nullcontext()

    with dualmode.Client(url, namespace=namespace, trace=refuse_writes) as client:
        leases = set(client.leases())
        with pytest.raises(dualmode.EtcdError, match="refused"):
            client.queue("jobs").put("1", delay=HOUR)
        assert (client.count(""), set(client.leases()) - leases) == (0, set())


def test_a_put_whose_grant_of_the_stopwatch_fails_leaves_no_lease(client, url: str, namespace: str) -> None:
    @contextmanager
    def lose_grant(call):
        yield
        if call.method.endswith("/LeaseGrant"):
            raise dualmode.EtcdError(dualmode.Code.DEADLINE_EXCEEDED, "no response")

    leases = set(client.leases())
    with dualmode.Client(url, namespace=namespace, trace=lose_grant) as unlucky, pytest.raises(dualmode.EtcdError):
        unlucky.queue("jobs").put("1", delay=HOUR)
    assert set(client.leases()) - leases == set()


def test_finish_takes_as_many_operations_as_fit_beside_its_own_four(client) -> None:
    queue = client.queue("jobs", ttl=LONG_TTL)
    queue.put("1")
    with queue.take(60) as item:
        assert item.finish(*(Put(f"results/{number}", "") for number in range(128 - 4)))
