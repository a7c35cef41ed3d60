"""The effects of options on a single-member cluster."""

from __future__ import annotations

import base64
import os
import re
from pathlib import Path

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from dualmode.api import etcdserverpb as pb
from dualmode.api import healthpb
from dualmode.client.etcd import EtcdClient
from dualmode.client.status import CallError
from tests.edge.peers import dial, read_all
from tests.system.options.security import auth_call, enable_authentication
from tests.system.options.servers import address_of, free_url, member_client


async def http_get(url: str, path: str, host: str = "localhost") -> tuple[int, bytes]:
    async with await dial(address_of(url)) as stream:
        request = f"GET {path} HTTP/1.1\r\nhost: {host}\r\naccept: text/html\r\nconnection: close\r\n\r\n"
        await stream.send_all(request.encode())
        response = await read_all(stream)
    return int(response.split()[1]), response


def read_wal(directory: Path) -> bytes:
    (file,) = directory.rglob("*.wal")
    return file.read_bytes()


async def write_revisions(etcd: EtcdClient, count: int) -> int:
    """Overwrite one key `count` times and return the last revision."""
    return int([(await etcd.put(b"k", b"v")).header.revision for _ in range(count)][-1])


async def is_compacted(etcd: EtcdClient, revision: int) -> bool:
    try:
        await etcd.range(b"k", revision=revision)
    except CallError as error:
        if "compacted" not in error.message:
            raise
        return True
    return False


async def advance(clock: trio.testing.MockClock, seconds: float) -> None:
    await trio.testing.wait_all_tasks_blocked()
    clock.jump(seconds)
    await trio.testing.wait_all_tasks_blocked()


async def test_request_and_response_limits_are_enforced(tmp_path: Path) -> None:
    flags = "--max-txn-ops=3", "--max-request-bytes=2000", "--max-range-keys=2", "--max-range-bytes=1000"
    async with member_client(tmp_path, *flags) as etcd:
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=bytes([key]))) for key in b"abcd"]
        await etcd.txn([], puts[:3], [])
        with pytest.raises(CallError, match="too many operations"):
            await etcd.txn([], puts, [])
        assert len((await etcd.range(b"a", b"c")).kvs) == 2  # at the limit
        with pytest.raises(CallError, match="max-range-keys"):
            await etcd.range(b"a", b"z")
        await etcd.put(b"x", bytes(1500))
        await etcd.put(b"y", bytes(1500))
        with pytest.raises(CallError, match="max-range-bytes"):
            await etcd.range(b"x", b"z")
        with pytest.raises(CallError, match="request is too large"):
            await etcd.put(b"x", bytes(2500))


@pytest.mark.parametrize("is_changed", [False, True])
async def test_metrics_status_page_and_host_whitelist_options_change_the_http_endpoints(
    tmp_path: Path, is_changed: bool
) -> None:
    url = free_url()
    flags = "--metrics=extensive", "--enable-status-page=false", "--host-whitelist=localhost"
    async with member_client(tmp_path, *flags * is_changed, url=url) as etcd:
        await etcd.put(b"k", b"v")
        assert (b"grpc_server_handling_seconds_bucket" in (await http_get(url, "/metrics"))[1]) is is_changed
        assert (await http_get(url, "/"))[0] == (404 if is_changed else 200)
        assert (await http_get(url, "/version", host="other.example"))[0] == (421 if is_changed else 200)


@pytest.mark.parametrize("is_unsafe", [False, True])
async def test_unsafe_no_fsync_skips_syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_unsafe: bool) -> None:
    synced: list[int] = []
    async with member_client(tmp_path, f"--unsafe-no-fsync={is_unsafe}") as etcd:
        monkeypatch.setattr(os, "fdatasync", synced.append)
        await write_revisions(etcd, 10)
    assert (len(synced) < 10) is is_unsafe


async def test_wal_segment_bytes_sets_the_size_of_a_segment(tmp_path: Path) -> None:
    async with member_client(tmp_path, "--wal-segment-bytes=5000000"):
        assert len(read_wal(tmp_path)) == 5_000_000


@pytest.mark.parametrize(("duration", "warns"), [("1ns", True), ("1h", False)])
async def test_warning_apply_duration_decides_which_requests_are_logged_as_slow(
    tmp_path: Path, duration: str, warns: bool
) -> None:
    async with member_client(tmp_path, f"--warning-apply-duration={duration}") as etcd:
        with capture_logs() as lines:
            await etcd.put(b"k", b"v")
    assert any(line["event"] == "apply request took too long" for line in lines) is warns


async def test_auto_compaction_by_revision_keeps_the_given_number_of_revisions(
    tmp_path: Path, clock: trio.testing.MockClock
) -> None:
    async with member_client(tmp_path, "--auto-compaction-mode=revision", "--auto-compaction-retention=3") as etcd:
        last = await write_revisions(etcd, 10)
        await advance(clock, 300)  # the interval between compactions in this mode
        assert [await is_compacted(etcd, last - age) for age in (4, 3)] == [True, False]


async def test_periodic_auto_compaction_keeps_the_given_number_of_hours(
    tmp_path: Path, clock: trio.testing.MockClock
) -> None:
    """With a retention of 1 hour, an old revision is still readable after 54 minutes and compacted after 162."""
    async with member_client(tmp_path, "--auto-compaction-retention=1") as etcd:
        last = await write_revisions(etcd, 3)
        found = []
        for _ in range(3):
            for _ in range(9):  # 54 minutes, in the intervals at which the revision is sampled
                await advance(clock, 360)
            found.append(await is_compacted(etcd, last - 1))
        assert (found[0], found[-1]) == (False, True)


@pytest.mark.slow
async def test_compaction_removes_one_batch_per_sleep_interval(tmp_path: Path, clock: trio.testing.MockClock) -> None:
    """Five records are removed each hour: none after 3,000 s, one batch at 3,600 s and two at 7,200 s."""
    url = free_url()

    async def removed_records() -> float:
        metrics = (await http_get(url, "/metrics"))[1]
        return float(re.findall(rb"\netcd_debugging_mvcc_db_compaction_keys_total (\S+)", metrics)[0])

    async with member_client(tmp_path, "--compaction-batch-limit=5", "--compaction-sleep-interval=1h", url=url) as etcd:
        await etcd.compact(await write_revisions(etcd, 40))
        for _ in range(3):  # past the pause at start-up and the first steps
            await advance(clock, 3600)
            first = await removed_records()
        for seconds, steps in ((3000, 0), (600, 1), (3600, 2)):
            await advance(clock, seconds)
            assert await removed_records() == first + 5 * steps


async def test_an_idle_watch_gets_progress_notifications_at_the_given_interval(
    tmp_path: Path, clock: trio.testing.MockClock
) -> None:
    async with member_client(tmp_path, "--watch-progress-notify-interval=100s") as etcd:
        with await etcd.watch(b"k", progress_notify=True) as watch:
            for _ in range(2):  # The first interval may have begun before the watch.
                await advance(clock, 115)
            with trio.fail_after(60):
                assert not (await watch.receive()).events


@pytest.mark.slow
async def test_auth_token_ttl_and_bcrypt_cost_are_applied(tmp_path: Path, clock: trio.testing.MockClock) -> None:
    """A token survives 900 idle seconds but not 1,100. The password hash in the WAL starts with its cost, 05."""
    async with member_client(tmp_path, "--auth-token-ttl=1000", "--bcrypt-cost=5") as etcd:
        await enable_authentication(etcd)
        etcd.metadata = (("token", (await auth_call(etcd, "Authenticate", name="root", password="secret")).token),)
        await advance(clock, 900)
        await etcd.put(b"k", b"v")
        await advance(clock, 1100)
        with pytest.raises(CallError, match="invalid auth token"):
            await etcd.put(b"k", b"v")
    assert any(base64.b64encode(prefix) in read_wal(tmp_path) for prefix in (b"$2a$05", b"$2b$05"))


@pytest.mark.parametrize("stops", [False, True])
async def test_stop_grpc_service_on_defrag_reports_not_serving_during_defragmentation(
    tmp_path: Path, stops: bool
) -> None:
    response = healthpb.HealthCheckResponse
    async with member_client(tmp_path, f"--stop-grpc-service-on-defrag={stops}") as etcd:
        with await etcd.channel.stream("/grpc.health.v1.Health/Watch") as stream:
            await stream.send(b"")
            await stream.close_send()
            statuses = [await stream.receive()]
            await etcd.call("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)
            with trio.move_on_after(0.05):  # Every change was sent before the response, on the same connection.
                while True:
                    statuses.append(await stream.receive())
    expected = [response.SERVING, response.NOT_SERVING, response.SERVING] if stops else [response.SERVING]
    assert [response.FromString(status).status for status in statuses] == expected


async def test_max_learners_refuses_further_learners(tmp_path: Path) -> None:
    async with member_client(tmp_path, "--max-learners=2") as etcd:

        async def add_learner() -> None:
            request = pb.MemberAddRequest(peerURLs=[free_url()], isLearner=True)
            await etcd.call("/etcdserverpb.Cluster/MemberAdd", request, pb.MemberAddResponse)

        await add_learner()
        await add_learner()
        with pytest.raises(CallError, match="too many learner members"):
            await add_learner()
