"""Watch responses of any size pass through a proxy within its memory budget. The test plays the member."""

import json
import random
import tempfile
from contextlib import asynccontextmanager
from itertools import accumulate

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.limits import WATCH_STREAM_UNSENT_BYTES
from dualmode.proxy.limits import SHARED_REQUEST_BYTES
from dualmode.proxy.namespace.key_space import KeySpace
from dualmode.proxy.namespace.service import NamespacedWatches
from dualmode.proxy.sharing.metered_input import READ_AHEAD_BYTES
from dualmode.proxy.sharing.spool import SpoolSpace
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS
from dualmode.runtime import memory_budget
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.proxy.sharing.fake_proxy import RANGE, WATCH, sharing_proxy

#: At this limit, responses of 64 KiB are gathered, an event may take 128 KiB, and 128 KiB are spare.
LIMIT_BYTES = 2 << 20
CREATED_AT = 5
AMPLE_BYTES = 1 << 30
with_any_file = pytest.mark.parametrize("file_bytes", [AMPLE_BYTES, 70_000, 0], ids=["file", "full file", "no file"])


@pytest.fixture(autouse=True)
def _without_threads(monkeypatch):
    """Write files on the event loop, because neither a mock clock nor `wait_all_tasks_blocked` waits for a thread."""

    async def run_sync(function, *arguments, **_):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


@pytest.fixture(autouse=True)
def _spare_factor(request, monkeypatch):
    if hasattr(request, "param"):
        monkeypatch.setattr(memory_budget, "_SPARE_FACTOR", request.param)


_FACTORS = [pytest.param(factor, marks=pytest.mark.plain) for factor in (0, 1)]
without_spare_memory = pytest.mark.parametrize("_spare_factor", _FACTORS[:1], indirect=True)
with_any_spare_memory = pytest.mark.parametrize("_spare_factor", [*_FACTORS, 2], indirect=True)


@asynccontextmanager
async def limited_proxy(namespace=b"", file_bytes=0):
    """Provide a proxy, and check that it has refunded everything when its streams have ended."""
    budget, space = MemoryBudget(LIMIT_BYTES), SpoolSpace([tempfile.gettempdir()], file_bytes)
    inside = NamespacedWatches(KeySpace(namespace)) if namespace else None
    async with sharing_proxy(budget=budget, inside=inside, space=space) as proxy:
        proxy.budget, proxy.space = budget, space
        yield proxy
    assert (held_bytes(proxy), budget.responses.waiting_claims, proxy.upstreams.withheld_responses) == (0, 0, 0)
    assert (space.used_bytes, budget.responses.overdrafts) == (0, [])


async def read_again(proxy, sink):
    """Let a client read whose stream was in `proxy.link.blocked`. The first client has stream 1."""
    proxy.link.blocked.clear()
    sink.on_drained()
    await wait_all_tasks_blocked()


def held_bytes(proxy):
    return sum(pool.used_bytes for pool in proxy.budget.pools().values())


def events(revisions, value_bytes=5000, key=b"k"):
    return [{"kv": {"key": key, "mod_revision": revision, "value": bytes(value_bytes)}} for revision in revisions]


def response(events=(), watch_id=1, revision=50, **fields):
    return pb.WatchResponse(header={"revision": revision}, watch_id=watch_id, events=events, **fields)


def framed(*messages):
    return b"".join(frame(message.SerializeToString()) for message in messages)


async def feed(member, data, chunk_bytes=16_384):
    for start in range(0, len(data), chunk_bytes):
        chunk = data[start : start + chunk_bytes]
        member.sink.on_data(chunk, len(chunk))
        await wait_all_tasks_blocked()


async def confirm(member, revision=CREATED_AT):
    """Confirm the newest creation on a stream, and return its request."""
    await wait_all_tasks_blocked()
    requests = [pb.WatchRequest.FromString(message) for message in member.messages]
    create = [request.create_request for request in requests if request.HasField("create_request")][-1]
    member.send(response(watch_id=create.watch_id, revision=revision, created=True).SerializeToString())
    await wait_all_tasks_blocked()
    return create


async def watch(proxy, key=b"k", revision=CREATED_AT):
    """Open a stream with one confirmed watch, and return its sink and its output."""
    sink, output = proxy.open(WATCH, pb.WatchRequest(create_request={"key": key}))
    await wait_all_tasks_blocked()
    await confirm(proxy.member, revision)
    output.body = b""
    return sink, output


def received(output):
    return [pb.WatchResponse.FromString(message) for message in output.messages]


@with_any_file
@pytest.mark.parametrize("seed", range(9))
@with_any_spare_memory
async def test_a_large_response_arrives_unchanged_but_for_the_events_that_the_client_has(
    seed, file_bytes, autojump_clock
):
    generator, namespace = random.Random(seed), (b"", b"n", b"team/")[seed % 3]
    revisions = [CREATED_AT] * generator.choice((0, 1, 20)) + [6] * 30 + [7, 8]
    count = generator.choice((2, 7, 16, 100, 100))
    parts = [revisions[start : start + count] for start in range(0, len(revisions), count)]
    sent = [response(events(part, key=namespace + b"k"), fragment=part is not parts[-1]) for part in parts]
    async with limited_proxy(namespace, file_bytes) as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, framed(*sent), generator.choice((4001, 16_384, 10**6)))
        assert received(output) == [
            response(events(one for one in part if one > CREATED_AT), watch_id=0, fragment=part is not parts[-1])
            for part in parts
            if part[-1] > CREATED_AT
        ]
        assert held_bytes(proxy) == 0
        await proxy.lose_member()
        assert (await confirm(proxy.member)).start_revision == 8


async def test_a_long_lived_watch_returns_the_memory_of_each_fragmented_response_and_stays_shared():
    async with limited_proxy() as proxy:
        outputs = [(await watch(proxy))[1] for _ in range(2)]
        for revision in range(6, 12):
            await feed(proxy.member, framed(response(events([revision] * 4), fragment=True)))
            assert held_bytes(proxy) >= 20_000
            await feed(proxy.member, framed(response(events([revision]))))
            assert held_bytes(proxy) == 0
        assert [len(output.messages) for output in outputs] == [12, 12]
        assert len(proxy.upstreams.received) == 1


async def test_without_a_file_a_large_event_waits_at_the_member_for_memory_and_delays_no_new_client():
    data = framed(response(events([6], 60_000)))
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        others = Account(proxy.budget, "other:1").responses.take(LIMIT_BYTES)
        await feed(proxy.member, data[:1000])
        assert proxy.member.granted_bytes < 2 * READ_AHEAD_BYTES
        assert proxy.upstreams.withheld_responses
        waiting = proxy.member
        await watch(proxy, b"other")
        assert proxy.member is not waiting
        others.release()
        await wait_all_tasks_blocked()
        assert waiting.granted_bytes > len(data)
        await feed(waiting, data[1000:])
        assert received(output) == [response(events([6], 60_000), watch_id=0)]


async def test_a_large_event_does_not_wait_for_the_memory_that_slow_clients_hold():
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        *outputs, bystander = [(await watch(proxy, key))[1] for key in (b"k", b"k", b"other")]
        stalled = [Account(proxy.budget, f"other:{port}").responses.take(50_000) for port in range(12)]
        assert not Account(proxy.budget, "new:1").responses.has_room(60_000)
        await feed(proxy.member, framed(response(events([6], 60_000)), response(events([7], 10), watch_id=3)))
        assert received(bystander) == [response(events([7], 10), watch_id=0)]
        assert [received(output) for output in outputs] == [[response(events([6], 60_000), watch_id=0)]] * 2
        for claim in stalled:
            claim.release()


@with_any_file
@with_any_spare_memory
async def test_a_large_response_is_read_once_and_each_client_gets_the_events_after_its_creation(file_bytes):
    revisions = [6] * 20 + [7] * 20 + [8]
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        outputs = {floor: (await watch(proxy, revision=floor))[1] for floor in (5, 6, 7, 8)}
        requests = proxy.member.body
        await feed(proxy.member, framed(response(events(revisions)), response(events([9]))))
        for floor, output in outputs.items():
            parts = [one for one in revisions if one > floor], [9]
            assert received(output) == [response(events(part), watch_id=0) for part in parts if part]
        assert [call.body for call in proxy.upstreams.received] == [requests]


@with_any_file
@pytest.mark.parametrize("_spare_factor", [pytest.param(8, marks=pytest.mark.plain)], indirect=True)
@pytest.mark.parametrize("floors", [[5] * 12, [6] * 12, [6, 7, 8] * 4], ids=["all", "one part", "different parts"])
@pytest.mark.parametrize("first_count", [11, 5, 1], ids=["whole", "fragments", "small first fragment"])
async def test_a_response_that_fits_into_memory_is_not_copied_for_each_client(first_count, floors, file_bytes):
    """Clients that resume together each need the events above their own revision."""
    parts = [part for part in (range(6, 6 + first_count), range(6 + first_count, 17)) if part]
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        clients = [await watch(proxy, revision=floor) for floor in floors]
        proxy.link.blocked.update(range(1, 2 * len(clients), 2))
        # Each client gets a backlog, in which the budget shows any copy.
        proxy.link.unsent = WATCH_STREAM_UNSENT_BYTES + 1
        await feed(proxy.member, framed(*(response(events(part), fragment=part is not parts[-1]) for part in parts)))
        assert held_bytes(proxy) < 2 * 55_000
        proxy.link.unsent = 0
        for floor, (sink, output) in zip(floors, clients, strict=True):
            await read_again(proxy, sink)
            revisions = [event.kv.mod_revision for message in received(output) for event in message.events]
            assert revisions == list(range(floor + 1, 17))


async def test_json_clients_that_resume_together_get_what_they_missed_as_they_read():
    """A WebSocket, or a JSON stream with its own watch ID, would otherwise queue a copy of the whole response."""
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        sinks = []
        for _ in range(4):
            sinks.append(proxy.open_json(b"/v3/watch", b'{"create_request": {"key": "aw=="}}'))
            await wait_all_tasks_blocked()
            await confirm(proxy.member)
        await proxy.lose_member()
        await confirm(proxy.member, revision=50)
        proxy.link.blocked, outputs = {1, 3, 5, 7}, proxy.link.responses.values()
        await feed(proxy.member, framed(response(events(range(6, 17)))))
        assert sum(len(output.body) for output in outputs) < 55_000
        for sink in sinks:
            await read_again(proxy, sink)
        assert [len(json.loads(output.body.splitlines()[-1])["result"]["events"]) for output in outputs] == [11] * 4


async def test_the_copies_of_an_event_for_many_websockets_wait_for_memory_instead_of_being_refused():
    async with limited_proxy() as proxy:
        sinks, copies, served = {}, {}, []
        for stream_id in range(1, 41, 2):
            sinks[stream_id] = proxy.open_json(b"/v3/watch", b'{"create_request": {"key": "aw=="}}')
            await wait_all_tasks_blocked()
            await confirm(proxy.member)

        def queue_copy(stream_id, data):
            copies[stream_id] = Account(proxy.budget, f"client:{stream_id}").responses.take(len(data))
            proxy.link.blocked.add(stream_id)

        proxy.link.send_data = queue_copy
        await feed(proxy.member, framed(response(events([6], 40_000))))
        while copies:
            assert not proxy.budget.responses.is_overflowing
            stream_id, copy = copies.popitem()
            served.append(stream_id)
            copy.release()
            proxy.link.blocked.remove(stream_id)
            sinks[stream_id].on_drained()
            await wait_all_tasks_blocked()
        assert sorted(served) == list(sinks)
        del proxy.link.send_data  # The streams end with an error line.


async def test_a_slow_client_delays_no_other_and_gets_its_responses_in_order():
    batches = [events([6] * 30), events([7]), events([8] * 30), events([9] * 5)]
    expected = [response(batch, watch_id=0) for batch in batches]
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        (sink, slow), (_, fast) = await watch(proxy), await watch(proxy)
        proxy.link.blocked.add(1)
        await feed(proxy.member, framed(*map(response, batches)))
        assert (received(fast), received(slow)) == (expected, [])
        assert held_bytes(proxy) < 32_000
        await read_again(proxy, sink)
        assert (received(slow), proxy.space.used_bytes) == (expected, 0)


@pytest.mark.parametrize("is_json", [False, True], ids=["gRPC", "JSON"])
@pytest.mark.parametrize("value_bytes", [10_000, 100_000])
async def test_clients_that_are_far_behind_keep_their_watch_while_memory_is_spare(value_bytes, is_json, autojump_clock):
    """Creating it again would need a valid token and uncompacted history."""
    revisions = list(range(6, 6 + 1_000_000 // value_bytes))
    async with limited_proxy() as proxy:
        proxy.budget.resize(64 << 20, 0)
        sinks = []
        for _ in range(4):
            if is_json:
                sinks.append(proxy.open_json(b"/v3/watch", b'{"create_request": {"key": "aw=="}}'))
            else:
                sinks.append(proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))[0])
            await wait_all_tasks_blocked()
            await confirm(proxy.member)
        requests, output = proxy.member.body, proxy.link.response(7)
        proxy.link.unsent, proxy.link.blocked, output.body = 300_000, {1, 3, 5, 7}, b""
        await feed(proxy.member, framed(*(response(events([one], value_bytes)) for one in revisions)), 100_000)
        await trio.sleep(2 * READER_TIMEOUT_SECONDS)
        assert (proxy.budget.responses.used_bytes, output.body) == (0, b"")
        assert 1_000_000 < held_bytes(proxy) < 1_300_000
        proxy.link.unsent = 0
        for sink in sinks:
            await read_again(proxy, sink)
        if is_json:
            lines = [json.loads(line)["result"] for line in output.body.splitlines()]
            assert [int(line["events"][0]["kv"]["mod_revision"]) for line in lines] == revisions
        else:
            assert [one.events[0].kv.mod_revision for one in received(output)] == revisions
        assert proxy.member.body.replace(framed(pb.WatchRequest(progress_request={})), b"") == requests


async def test_a_stalled_client_leaves_half_of_the_spare_memory_and_resumes_after_its_backlog():
    async with limited_proxy() as proxy:
        proxy.budget.resize(32 << 20, 0)
        sink, output = await watch(proxy)
        proxy.link.unsent, proxy.link.blocked = 300_000, {1}
        await feed(proxy.member, framed(*(response(events([one], 50_000)) for one in range(6, 46))), 50_000)
        assert proxy.budget.spare_bytes == pytest.approx(held_bytes(proxy) + proxy.link.unsent, abs=100_000)
        proxy.link.unsent = 0
        await read_again(proxy, sink)
        resumed_after = (await confirm(proxy.member, revision=50)).start_revision
        assert [one.events[0].kv.mod_revision for one in received(output)] == list(range(6, resumed_after + 1))


async def test_without_a_file_a_stalled_client_delays_no_other_while_memory_is_spare():
    batches = [events([6] * 40), events([7])]
    expected = [response(batch, watch_id=0) for batch in batches]
    async with limited_proxy() as proxy:
        (sink, stalled), (_, other) = await watch(proxy), await watch(proxy)
        proxy.link.blocked.add(1)
        await feed(proxy.member, framed(*map(response, batches)))
        assert (received(other), received(stalled)) == (expected, [])
        await read_again(proxy, sink)
        assert received(stalled) == expected


async def test_without_a_file_a_stalled_client_is_paused_before_its_responses_use_up_the_spare_memory():
    batches = [events([revision] * 6, 100_000) for revision in range(6, 12)]
    async with limited_proxy() as proxy:
        proxy.budget.resize(16 << 20, 0)
        (sink, stalled), (_, other) = await watch(proxy), await watch(proxy)
        proxy.link.blocked.add(1)
        await feed(proxy.member, framed(*map(response, batches)), 100_000)
        assert len(other.messages) == len(batches)
        await read_again(proxy, sink)
        assert (await confirm(proxy.member, revision=50)).start_revision == 5 + len(stalled.messages) < 11


async def test_without_a_file_a_response_takes_no_more_than_the_spare_memory():
    data = framed(response(events([6] * 200)))
    async with limited_proxy() as proxy:
        sink, output = await watch(proxy)
        proxy.link.blocked.add(1)
        await feed(proxy.member, data[:400_000])
        assert 200_000 < proxy.member.granted_bytes < 320_000
        await read_again(proxy, sink)
        await feed(proxy.member, data[400_000:])
        assert received(output) == [response(events([6] * 200), watch_id=0)]


async def test_a_client_with_too_many_unread_responses_is_paused_and_resumes_after_them():
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        sink, output = await watch(proxy)
        proxy.link.blocked.add(1)
        await feed(proxy.member, framed(*(response(events([one], 70_000)) for one in range(6, 26))), 10**6)
        await read_again(proxy, sink)
        assert [one.events[0].kv.mod_revision for one in received(output)] == list(range(6, 22))
        assert (await confirm(proxy.member, revision=50)).start_revision == 21


@pytest.mark.parametrize(("count", "value_bytes"), [(800, 250), (24, 10_000)])
@without_spare_memory
async def test_slow_clients_are_paused_when_the_output_behind_a_large_response_fills_the_memory(count, value_bytes):
    """Neither case reaches the limit for one stream."""
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        sink, output = await watch(proxy)
        proxy.link.blocked.add(1)
        later = (response(events([one], value_bytes)) for one in range(7, 7 + count))
        await feed(proxy.member, framed(response(events([6] * 30)), *later))
        assert held_bytes(proxy) < proxy.budget.responses.reserve_bytes
        await read_again(proxy, sink)
        resumed_after = (await confirm(proxy.member, revision=2000)).start_revision
        assert 6 < resumed_after < 6 + count
        assert [one.events[0].kv.mod_revision for one in received(output)] == list(range(6, resumed_after + 1))


@with_any_file
async def test_a_watch_whose_confirmation_a_large_response_overtakes_gets_it_too(file_bytes):
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        await watch(proxy)
        _, output = proxy.open(WATCH, pb.WatchRequest(create_request={"key": b"k"}))
        await wait_all_tasks_blocked()
        await feed(proxy.member, framed(response(events([6] * 30))))
        await confirm(proxy.member)
        await feed(proxy.member, framed(response(events([6] * 30), watch_id=2)))
        assert received(output)[1:] == [response(events([6] * 30), watch_id=0)]


@with_any_file
async def test_the_padding_of_another_proxy_is_accepted(file_bytes):
    """Release 0.6.0 pads between the events too."""
    first, second = response(events([6], 70_000)), pb.WatchResponse(events=events([6], 70_000))
    data = first.SerializeToString() + b"\x18\x00" * 9 + second.SerializeToString() + b"\x18\x00\x18\x80\x00"
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, frame(data))
        assert received(output) == [response(events([6, 6], 70_000), watch_id=0)]


@with_any_file
@with_any_spare_memory
async def test_a_json_client_gets_a_large_event_in_one_chunk_even_if_memory_is_short(file_bytes):
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        sink = proxy.open_json(b"/v3/watch", b'{"create_request": {"key": "aw=="}}')
        await wait_all_tasks_blocked()
        await confirm(proxy.member)
        chunks = []
        proxy.link.send_data = lambda _, data: chunks.append(data)
        proxy.link.blocked.add(1)
        await feed(proxy.member, framed(response(events([6], 90_000))))
        stalled = [Account(proxy.budget, f"other:{port}").responses.take(50_000) for port in range(12)]
        await read_again(proxy, sink)
        assert [len(json.loads(chunk)["result"]["events"][0]["kv"]["value"]) for chunk in chunks] == [120_000]
        for claim in stalled:
            claim.release()


async def test_a_discarded_response_takes_one_round_trip_and_no_memory():
    data = framed(response(events([9] * 100), watch_id=7))
    async with limited_proxy() as proxy:
        await watch(proxy)
        shared = proxy.member
        await feed(shared, data[:10_000])
        assert shared.granted_bytes > len(data)
        shared.sink.on_data(data[10_000:], len(data) - 10_000)
        assert held_bytes(proxy) == 0


@with_any_file
@without_spare_memory
async def test_equal_watches_of_one_client_receive_a_large_response_in_turn(file_bytes):
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        sink, output = await watch(proxy)
        sink.on_data(framed(pb.WatchRequest(create_request={"key": b"k"})), 0)
        await confirm(proxy.member)
        await feed(proxy.member, framed(response(events([9] * 30))))
        if file_bytes != AMPLE_BYTES:
            again = await confirm(proxy.member, revision=50)
            await feed(proxy.member, framed(response(events([9] * 30), watch_id=again.watch_id)))
        assert received(output)[1:] == [response(events([9] * 30), watch_id=number) for number in (0, 1)]


@without_spare_memory
async def test_without_a_file_the_slowest_client_sets_the_pace_until_it_has_read_nothing_for_long(autojump_clock):
    async with limited_proxy() as proxy:
        (_, stalled), (_, other) = await watch(proxy), await watch(proxy)
        proxy.link.blocked.add(1)
        await feed(proxy.member, framed(response(events([6] * 30))))
        assert proxy.member.granted_bytes < 2 * READ_AHEAD_BYTES
        assert 0 < len(other.body) < 20_000
        await trio.sleep(READER_TIMEOUT_SECONDS + 1)
        assert stalled.grpc_status[0] == Code.UNAVAILABLE
        assert received(other) == [response(events([6] * 30), watch_id=0)]


async def test_the_timeout_of_a_stalled_client_counts_from_its_last_read(autojump_clock):
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        await watch(proxy)
        proxy.link.queued_bytes = lambda _: 2000
        await feed(proxy.member, framed(response(events([6] * 30))))
        await trio.sleep(10)
        proxy.link.queued_bytes = lambda _: 1000
        await trio.sleep(READER_TIMEOUT_SECONDS - 2)
        assert proxy.space.used_bytes
        await trio.sleep(5)
        assert not proxy.space.used_bytes


@with_any_file
@without_spare_memory
async def test_a_watch_that_is_cancelled_within_a_response_gets_no_incomplete_message(file_bytes):
    data = framed(response(events([6] * 30)), response(canceled=True))
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        sink, output = await watch(proxy)
        await feed(proxy.member, data[:50_000])
        sink.on_data(framed(pb.WatchRequest(cancel_request={"watch_id": 0})), 0)
        await wait_all_tasks_blocked()
        await feed(proxy.member, data[50_000:])
        assert [len(one.events) for one in received(output)] == ([0] if file_bytes else [30, 0])


async def test_a_member_that_is_lost_within_a_response_goes_unnoticed(autojump_clock):
    data = framed(response(events([6] * 30)))
    async with limited_proxy(file_bytes=AMPLE_BYTES) as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, data[:50_000])
        await proxy.lose_member()
        assert (await confirm(proxy.member, revision=50)).start_revision == CREATED_AT
        await feed(proxy.member, data)
        assert received(output) == [response(events([6] * 30), watch_id=0)]


@without_spare_memory
async def test_without_a_file_a_member_that_is_lost_within_a_response_ends_the_stream():
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, framed(response(events([6] * 30)))[:50_000])
        proxy.member.lose(may_have_left=True)
        await wait_all_tasks_blocked()
        assert output.grpc_status[0] == Code.UNAVAILABLE


@with_any_file
@pytest.mark.parametrize("before", [[], [6]], ids=["first", "within a response"])
@without_spare_memory
async def test_an_event_that_can_never_fit_is_reported_as_compacted(before, file_bytes):
    data = framed(response([*events(before), *events([7], 200_000)]))
    async with limited_proxy(file_bytes=file_bytes) as proxy:
        _, output = await watch(proxy)
        if before and not file_bytes:
            await feed(proxy.member, data[:10_000])
            assert output.grpc_status[0] == Code.UNAVAILABLE
            _, output = await watch(proxy)
        await feed(proxy.member, data)
        [canceled] = received(output)
        assert (canceled.canceled, canceled.compact_revision, len(canceled.events)) == (True, 51, 0)


async def test_a_watch_that_is_past_an_event_that_can_never_fit_continues_after_it():
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, framed(response(events([CREATED_AT], 200_000), revision=CREATED_AT)))
        again = await confirm(proxy.member)
        await feed(proxy.member, framed(response(events([6]), watch_id=again.watch_id)))
        assert (again.start_revision, received(output)) == (6, [response(events([6]), watch_id=0)])


@pytest.mark.parametrize(("cluster_revision", "is_ended"), [(49, True), (50, False)], ids=["rolled back", "lagging"])
async def test_a_watch_does_not_resume_in_a_cluster_that_has_lost_writes(cluster_revision, is_ended, autojump_clock):
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, framed(response(events([50]))))
        await proxy.lose_member()
        await confirm(proxy.member, revision=40)
        proxy.member.fail(Code.UNAVAILABLE, b"etcdserver: no leader")
        await proxy.wait_for_calls(RANGE, 2)
        assert not pb.RangeRequest.FromString(proxy.member.messages[0]).serializable
        proxy.member.respond(pb.RangeResponse(header={"revision": cluster_revision}).SerializeToString())
        await wait_all_tasks_blocked()
        assert output.is_ended == is_ended


@without_spare_memory
async def test_a_paused_watch_does_not_resume_in_a_cluster_that_has_lost_writes(autojump_clock):
    async with limited_proxy() as proxy:
        sink, output = await watch(proxy)
        sink.on_data(framed(pb.WatchRequest(create_request={"key": b"k"})), 0)
        await confirm(proxy.member)
        await feed(proxy.member, framed(response(events([50] * 30))))  # The second watch waits for its turn.
        sink.on_data(framed(pb.WatchRequest(cancel_request={"watch_id": 0})), 0)
        await wait_all_tasks_blocked()
        await proxy.lose_member()
        member = proxy.member
        for watch_id in (1, 2):  # the paused watch, and the header for the cancellation
            member.send(response(watch_id=watch_id, revision=40, created=True).SerializeToString())
        with trio.fail_after(1):
            await proxy.wait_for_calls(RANGE, 1)
        proxy.member.respond(pb.RangeResponse(header={"revision": 40}).SerializeToString())
        await wait_all_tasks_blocked()
        assert output.is_ended


async def answer_rollback_check(proxy, revision):
    """Respond to the newest call, which must be a linearizable read."""
    await wait_all_tasks_blocked()
    assert proxy.member.messages == [pb.RangeRequest(key=b"k", count_only=True).SerializeToString()]
    proxy.member.respond(pb.RangeResponse(header={"revision": revision}).SerializeToString())
    await wait_all_tasks_blocked()


@pytest.mark.parametrize(("cluster_revision", "is_ended"), [(49, True), (50, False)], ids=["rolled back", "lagging"])
async def test_a_watch_does_not_move_to_a_cluster_that_has_lost_writes(cluster_revision, is_ended, autojump_clock):
    async with limited_proxy() as proxy:
        sink, output = await watch(proxy)
        await watch(proxy)
        await feed(proxy.member, framed(response(events([50]))))
        await proxy.lose_member()
        sink.on_data(framed(pb.WatchRequest(create_request={"key": bytes(SHARED_REQUEST_BYTES)})), 0)
        await proxy.wait_for_calls(RANGE, 1)
        proxy.member.fail(Code.OUT_OF_RANGE, b"etcdserver: mvcc: required revision is a future revision")
        await proxy.wait_for_calls(WATCH, 3)
        proxy.member.send(response(revision=40, created=True).SerializeToString())
        await answer_rollback_check(proxy, cluster_revision)
        assert output.is_ended == is_ended


async def test_a_rollback_is_found_while_the_only_watch_stays_paused(autojump_clock):
    """By the time that its client reads again, new writes could have hidden the rollback."""
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        proxy.link.unsent = 1 << 30
        await feed(proxy.member, framed(response(events([50], 1))))
        await proxy.lose_member()
        assert not (await confirm(proxy.member, revision=40)).start_revision
        await answer_rollback_check(proxy, 40)
        assert output.is_ended


async def test_a_stream_ends_if_a_rollback_cannot_be_ruled_out(autojump_clock):
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        await proxy.lose_member()
        await confirm(proxy.member, revision=CREATED_AT - 1)
        await trio.sleep(61)
        assert output.is_ended


async def test_a_second_loss_during_the_check_for_a_rollback_is_checked_too(autojump_clock):
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        await proxy.lose_member()
        lagging = proxy.member
        await confirm(lagging, revision=CREATED_AT - 1)
        first_check = proxy.member
        await feed(lagging, framed(response(events([50]))))
        lagging.fail(Code.UNAVAILABLE, b"etcdserver: no leader")
        await proxy.wait_for_calls(WATCH, 3)
        await confirm(proxy.member, revision=40)
        first_check.respond(pb.RangeResponse(header={"revision": 40}).SerializeToString())
        await answer_rollback_check(proxy, 40)
        assert output.is_ended


@pytest.mark.parametrize("ending", ["lost member", "failed call", "client leaves", "watch cancelled"])
@pytest.mark.parametrize("counts", [(8,), (4, 4, 1), (4, 30, 1)], ids=["whole", "gathered", "relayed"])
@with_any_spare_memory
async def test_a_response_that_ends_halfway_returns_its_memory(counts, ending, autojump_clock):
    """`counts` has the number of events in each fragment. The response is cut inside and between all of them."""
    parts = [framed(response(events([6] * count), fragment=at < len(counts))) for at, count in enumerate(counts, 1)]
    data = b"".join(parts)
    for start in accumulate(map(len, parts[:-1]), initial=0):
        for cut in (start, start + 3, start + 4000):
            async with limited_proxy() as proxy:
                sink, _ = await watch(proxy)
                member = proxy.member
                await feed(member, data[:cut], len(data))
                if ending == "lost member":
                    member.lose(may_have_left=True)
                elif ending == "failed call":
                    member.end(Code.INTERNAL, b"failed")
                elif ending == "client leaves":
                    sink.on_reset(8)
                else:
                    sink.on_data(framed(pb.WatchRequest(cancel_request={"watch_id": 0})), 0)
                    await feed(member, data[cut:], len(data))
                await trio.sleep(1)
                assert held_bytes(proxy) == 0, cut
