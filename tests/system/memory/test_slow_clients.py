"""A slow client delays only itself."""

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.http.engines import ENGINES
from dualmode.rpc.grpc.framing import frame
from tests.system.memory.site import PATIENCE_SECONDS, TARGETS, running_site

pytestmark = pytest.mark.slow


def watch(**fields):
    return pb.WatchRequest(create_request=fields)


async def is_served_beside_the_others(server, client, name):
    """Return whether a list succeeds without the memory that dropping a stalled client would free."""
    with trio.fail_after(PATIENCE_SECONDS):
        outcome = await client.call("KV/Range", pb.RangeRequest(**server.under(name)))
    return outcome == "ok" and not server.budget.responses.refusals


async def test_frozen_watchers_share_their_unread_events(tmp_path):
    """Seventy copies of the unread events would fill the pool and its reserve, which hold 12 MiB."""
    async with running_site(tmp_path, member_mib=64) as site:
        member, writer = site["member"], await site["member"].connect()
        await writer.fill(b"b", 40, 5000)
        watchers = [await member.connect() for _ in range(70)]
        for watcher in watchers:
            await watcher.start("Watch/Watch", watch(**member.under(b"a")), ends=False)
        await writer.fill(b"a", 40, 10_000)
        assert 200_000 < member.budget.responses.used_bytes < 2_000_000
        assert await is_served_beside_the_others(member, writer, b"b")


@pytest.mark.parametrize("engine", ENGINES)
async def test_small_reads_pass_the_unread_watches_of_their_connection(tmp_path, engine):
    async with running_site(tmp_path, member_mib=64, engine=engine) as site:
        member, writer, balancer = site["member"], await site["member"].connect(), await site["member"].connect()
        await writer.fill(b"b", 1, 20_000)
        for number in range(24):  # Different IDs keep the streams from sharing their events.
            await balancer.start("Watch/Watch", watch(**member.under(b"a"), watch_id=number + 1), ends=False)
        await writer.fill(b"a", 30, 10_000)
        assert member.budget.responses.is_full
        assert await is_served_beside_the_others(member, balancer, b"b")
        request = b"\0\0\0\0\x0c" + pb.RangeRequest(key=member.prefix + b"b/000").SerializeToString()
        burst = [await balancer.open("/etcdserverpb.KV/Range", request) for _ in range(10)]
        with trio.fail_after(PATIENCE_SECONDS):
            assert [await balancer.finish(stream_id) for stream_id in burst] == ["ok"] * 10
        assert not member.budget.responses.refusals


@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("method", ["KV/Range", "KV/RangeStream"])
async def test_slow_lists_hold_no_place_that_another_list_needs(tmp_path, target, method):
    async with running_site(tmp_path) as site:
        server, writer = site[target], await site["member"].connect()
        await writer.fill(b"a", 30, 100_000)
        # A filter keeps a Range from being served by the range cache, which needs no place.
        request = pb.RangeRequest(**server.under(b"a"), min_mod_revision=int(method == "KV/Range"))
        readers = [await server.connect() for _ in range(18)]
        with trio.fail_after(PATIENCE_SECONDS):
            lists = [await reader.start(method, request) for reader in readers]
            assert await (await server.connect()).call(method, request) == "ok"
        for reader, stream_id in zip(readers, lists, strict=True):
            assert await reader.finish(stream_id) == "ok"
            assert reader.received[stream_id] > 3_000_000


@pytest.mark.parametrize("order", ["NONE", "DESCEND"])
async def test_a_burst_of_lists_that_fills_the_pool_is_served(tmp_path, order):
    """Sixteen lists fill the pool while they wait for a place, so a list that has a place must not wait for memory."""
    async with running_site(tmp_path, member_mib=64) as site:
        member, client = site["member"], await site["member"].connect()
        await client.fill(b"a", 15, 100_000)
        request = pb.RangeRequest(
            **member.under(b"a"), sort_order=order, sort_target="MOD" if order != "NONE" else "KEY"
        )
        burst = [await client.open("/etcdserverpb.KV/Range", frame(request.SerializeToString())) for _ in range(60)]
        with trio.fail_after(PATIENCE_SECONDS):
            assert await client.finish_together(burst) == ["ok"] * 60
        assert all(client.received[stream_id] > 1_500_000 for stream_id in burst)


@pytest.mark.parametrize(("values", "outcome"), [(26, "ok"), (43, "raise the proxy's memory limit")])
async def test_a_namespace_sends_a_list_that_fits_and_refuses_one_that_cannot(tmp_path, values, outcome):
    """The ceiling of the proxy's `responses` is 24 MiB, and one response may take 40 MiB."""
    async with running_site(tmp_path, proxy_mib=64) as site:
        await (await site["member"].connect()).fill(b"a", values, 1_000_000)
        client = await site["namespace"].connect()
        with trio.fail_after(PATIENCE_SECONDS):
            assert (await client.call("KV/Range", pb.RangeRequest(**site["namespace"].under(b"a")))).endswith(outcome)
            assert await client.call("KV/Range", pb.RangeRequest(key=b"a/000")) == "ok"
