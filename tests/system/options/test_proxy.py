"""The effects of the proxy's timeouts toward its endpoints."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from dualmode.client.status import CallError
from dualmode.edge.mux import MuxBuilder
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, Mux
from tests.edge.fakes import BufferedRoute
from tests.system.options.servers import (
    HTTP2_GREETING,
    HTTP2_PING,
    free_url,
    listening,
    proxy_client,
    proxy_settings,
    seconds_until,
    silent_server,
)


def stub_member(member_id: int) -> Mux:
    """Return a mux that reports a healthy member, never responds to Put, and gives Range a header with `member_id`."""

    def respond(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        if head.path.endswith(b"/Put"):
            return
        header = pb.ResponseHeader(cluster_id=1, member_id=member_id)
        is_status = head.path.endswith(b"/Status")
        response = pb.StatusResponse(header=header, leader=1) if is_status else pb.RangeResponse(header=header)
        message = response.SerializeToString()
        fields = Fields((b":status", b"200"), (b"content-type", b"application/grpc"))
        link.respond(stream_id, fields, len(message).to_bytes(5, "big") + message, Fields((b"grpc-status", b"0")))

    builder = MuxBuilder()
    for path in ("etcdserverpb.Maintenance/Status", "grpc.health.v1.Health/Check", "etcdserverpb.KV/Range"):
        builder.grpc(f"/{path}".encode(), BufferedRoute(respond))
    return builder.grpc(b"/etcdserverpb.KV/Put", BufferedRoute(respond)).build()


async def responders(etcd: EtcdClient) -> Counter[int]:
    return Counter([(await etcd.range(b"k")).header.member_id for _ in range(4)])


async def test_proxy_dial_timeout_closes_a_connection_to_a_silent_member(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with (
        silent_server() as member,
        proxy_client(tmp_path, f"--endpoints={member.url}", "--proxy-dial-timeout=9000"),
    ):
        connection = await member.wait_for_connection()
        assert await seconds_until(lambda: connection.is_closed) == pytest.approx(9, abs=0.5)


async def test_dial_keepalive_pings_and_then_closes_a_silent_connection(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    flags = "--dial-keepalive-time=1s", "--dial-keepalive-timeout=3s"
    async with silent_server(HTTP2_GREETING) as member, proxy_client(tmp_path, f"--endpoints={member.url}", *flags):
        connection = await member.wait_for_connection()
        assert await seconds_until(lambda: HTTP2_PING in connection.received) == pytest.approx(1, abs=0.7)
        assert await seconds_until(lambda: connection.is_closed) == pytest.approx(3, abs=0.7)


async def test_proxy_write_timeout_fails_a_request_that_the_member_does_not_read(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with (
        silent_server(HTTP2_GREETING) as member,
        proxy_client(tmp_path, f"--endpoints={member.url}", "--proxy-write-timeout=1000") as etcd,
    ):
        await trio.sleep(4)  # After its probe has timed out, the proxy uses its only endpoint anyway.
        started_at = trio.current_time()
        with pytest.raises(CallError, match="accepted no data"):
            await etcd.put(b"k", bytes(200_000))  # more than the flow-control window
        assert trio.current_time() - started_at == pytest.approx(1, abs=0.5)


async def test_proxy_read_timeout_fails_a_request_without_a_response(autojump_clock: MockClock, tmp_path: Path) -> None:
    url = free_url()
    async with (
        listening(proxy_settings(tmp_path, url), stub_member(1)),
        proxy_client(tmp_path, f"--endpoints={url}", "--proxy-read-timeout=7000") as etcd,
    ):
        started_at = trio.current_time()
        with trio.fail_after(60), pytest.raises(CallError, match="did not respond"):
            await etcd.put(b"k", b"v")
        assert trio.current_time() - started_at == pytest.approx(7, abs=0.7)


@pytest.mark.slow
async def test_proxy_failure_wait_delays_the_reuse_of_a_failed_endpoint(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    """`responders` counts which member ID answers each of four reads. Member 2 is avoided for 30 s after failing."""
    first, second = free_url(), free_url()
    flags = f"--endpoints={first},{second}", "--endpoint-policy=round-robin", "--proxy-failure-wait=30000"
    async with listening(proxy_settings(tmp_path, first), stub_member(1)), proxy_client(tmp_path, *flags) as etcd:
        await trio.sleep(1)  # The connection to the second endpoint is refused.
        async with listening(proxy_settings(tmp_path, second), stub_member(2)):
            await trio.sleep(25)
            assert await responders(etcd) == {1: 4}
            await trio.sleep(10)
            assert await responders(etcd) == {1: 2, 2: 2}
