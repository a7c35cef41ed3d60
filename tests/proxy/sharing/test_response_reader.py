"""Watch responses of any size pass through a proxy within its memory budget. The test plays the member."""

import random
from contextlib import asynccontextmanager
from itertools import accumulate

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code
from dualmode.proxy.limits import SHARED_REQUEST_BYTES
from dualmode.proxy.namespace.key_space import KeySpace
from dualmode.proxy.namespace.service import NamespacedWatches
from dualmode.proxy.sharing.metered_input import READ_AHEAD_BYTES
from dualmode.proxy.sharing.response_reader import GATHER_WAIT_SECONDS
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS
from dualmode.runtime.memory_budget import Account, MemoryBudget
from tests.proxy.sharing.fake_proxy import RANGE, WATCH, sharing_proxy

#: At this limit, responses of 64 KiB are gathered, and an event may take 128 KiB.
LIMIT_BYTES = 2 << 20
CREATED_AT = 5


@asynccontextmanager
async def limited_proxy(namespace=b""):
    """Provide a proxy, and check that it has refunded everything when its streams have ended."""
    budget = MemoryBudget(LIMIT_BYTES)
    inside = NamespacedWatches(KeySpace(namespace)) if namespace else None
    async with sharing_proxy(budget=budget, inside=inside) as proxy:
        proxy.budget = budget
        yield proxy
    assert (held_bytes(proxy), budget.responses.waiting_claims, proxy.upstreams.withheld_responses) == (0, 0, 0)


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


async def watch(proxy, key=b"k"):
    """Open a stream with one confirmed watch, and return its sink and its output."""
    sink, output = proxy.open(WATCH, pb.WatchRequest(create_request={"key": key}))
    await wait_all_tasks_blocked()
    await confirm(proxy.member)
    output.body = b""
    return sink, output


def received(output):
    return [pb.WatchResponse.FromString(message) for message in output.messages]


@pytest.mark.parametrize("seed", range(18))
async def test_a_large_response_arrives_unchanged_but_for_the_events_that_the_client_has(seed, autojump_clock):
    generator, namespace = random.Random(seed), (b"", b"n", b"team/")[seed % 3]
    revisions = [CREATED_AT] * generator.choice((0, 1, 20)) + [6] * 30 + [7, 8]
    count = generator.choice((2, 7, 16, 100, 100))
    parts = [revisions[start : start + count] for start in range(0, len(revisions), count)]
    sent = [response(events(part, key=namespace + b"k"), fragment=part is not parts[-1]) for part in parts]
    async with limited_proxy(namespace) as proxy:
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


async def test_a_large_event_stays_at_the_member_until_there_is_memory_and_delays_no_new_client(autojump_clock):
    data = framed(response(events([6], 60_000)))
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        others = Account(proxy.budget, "other:1").responses.take(LIMIT_BYTES)
        await feed(proxy.member, data[:1000])
        await trio.sleep(2 * GATHER_WAIT_SECONDS)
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


@pytest.mark.parametrize(
    ("event", "start_revision"),
    [
        ({"kv": {"key": b"k", "create_revision": 2, "mod_revision": 300, "value": bytes(60_000)}}, 299),
        ({"type": "DELETE", "kv": {"key": b"k", "mod_revision": 300}, "prev_kv": {"value": bytes(90_000)}}, 299),
        ({"kv": {"key": b"k" * 60_000, "mod_revision": 300}}, CREATED_AT),
    ],
    ids=["put", "deletion", "long key"],
)
async def test_an_event_that_waits_for_memory_delays_only_its_own_clients(event, start_revision, mock_clock):
    async with limited_proxy() as proxy:
        *outputs, bystander = [(await watch(proxy, key))[1] for key in (b"k", b"k", b"other")]
        stalled = Account(proxy.budget, "other:1").responses.take(LIMIT_BYTES)
        await feed(proxy.member, framed(response([event]), response(events([301], 10), watch_id=3)))
        assert received(bystander) == [response(events([301], 10), watch_id=0)]
        for private in proxy.upstreams.received[1:]:
            assert (await confirm(private, revision=301)).start_revision == start_revision
            await feed(private, framed(response([event])))
        assert not any(output.body for output in outputs)
        stalled.release()
        await wait_all_tasks_blocked()
        assert [received(output) for output in outputs] == [[response([event], watch_id=0)]] * 2


async def test_the_clients_of_a_large_response_get_private_streams_and_the_others_continue():
    async with limited_proxy() as proxy:
        *outputs, bystander = [(await watch(proxy, key))[1] for key in (b"k", b"k", b"other")]
        await feed(proxy.member, framed(response(events([9] * 30)), response(events([10]), watch_id=3)))
        assert received(bystander) == [response(events([10]), watch_id=0)]
        for private in proxy.upstreams.received[1:]:
            assert (await confirm(private, revision=50)).start_revision == 8
            await feed(private, framed(response(events([9] * 30))))
        assert [received(output) for output in outputs] == [[response(events([9] * 30), watch_id=0)]] * 2


async def test_a_discarded_response_takes_one_round_trip_and_no_memory():
    data = framed(response(events([9] * 100)))
    async with limited_proxy() as proxy:
        for key in (b"k", b"other"):
            await watch(proxy, key)
        shared = proxy.member
        await feed(shared, data[:10_000])
        assert shared.granted_bytes > len(data)
        shared.sink.on_data(data[10_000:], len(data) - 10_000)
        assert held_bytes(proxy) == 0


async def test_equal_watches_of_one_client_receive_a_large_response_in_turn():
    async with limited_proxy() as proxy:
        sink, output = await watch(proxy)
        sink.on_data(framed(pb.WatchRequest(create_request={"key": b"k"})), 0)
        await confirm(proxy.member)
        await feed(proxy.member, framed(response(events([9] * 30))))
        again = await confirm(proxy.member, revision=50)
        await feed(proxy.member, framed(response(events([9] * 30), watch_id=again.watch_id)))
        assert received(output)[1:] == [response(events([9] * 30), watch_id=number) for number in (0, 1)]


async def test_a_relay_waits_for_its_client_and_gives_up_on_one_that_reads_nothing(autojump_clock):
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        proxy.link.unsent = 1 << 20
        await feed(proxy.member, framed(response(events([6] * 30)))[:100_000])
        assert proxy.member.granted_bytes < 2 * READ_AHEAD_BYTES
        assert held_bytes(proxy) > 80_000
        assert 0 < len(output.body) < 20_000
        await trio.sleep(READER_TIMEOUT_SECONDS + 1)
        assert output.grpc_status[0] == Code.UNAVAILABLE


async def test_a_member_that_is_lost_within_a_relayed_response_ends_the_stream():
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        await feed(proxy.member, framed(response(events([6] * 30)))[:50_000])
        proxy.member.lose(may_have_left=True)
        await wait_all_tasks_blocked()
        assert output.grpc_status[0] == Code.UNAVAILABLE


@pytest.mark.parametrize("before", [[], [6]], ids=["first", "within a response"])
async def test_an_event_that_can_never_fit_is_reported_as_compacted(before):
    data = framed(response([*events(before), *events([7], 200_000)]))
    async with limited_proxy() as proxy:
        _, output = await watch(proxy)
        if before:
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
