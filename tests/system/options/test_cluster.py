"""The effects of the Raft, peer, discovery and corruption check options."""

from __future__ import annotations

import random
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from dualmode.client.status import CallError
from dualmode.edge.tls import ClientTlsOptions
from dualmode.member.cluster.corruption import CorruptionChecks
from tests.client.channel import open_channel
from tests.edge.certificates import Certificates
from tests.peer.fakes import A, B, FakeSnapshotSource, running_peer, snapshot_message
from tests.system.options.security import enable_authentication, mutual_tls
from tests.system.options.servers import (
    HTTP2_GREETING,
    HTTP2_PING,
    SilentServer,
    free_url,
    member_settings,
    running_member,
    seconds_until,
    silent_server,
)


@asynccontextmanager
async def member_with_silent_peer(directory: Path, *flags: str) -> AsyncIterator[SilentServer]:
    """Run one member of a two-member cluster, and yield the stub that stands for the other."""
    own = free_url()
    async with silent_server() as peer:
        cluster = f"--initial-cluster=m={own},silent={peer.url}", "--initial-corrupt-check=false"
        async with running_member(member_settings(directory, free_url(), *cluster, *flags, peer_url=own), wait=False):
            yield peer


@pytest.mark.parametrize(
    ("flags", "role", "expected_seconds"),
    [
        ((), "pre-candidate", 5),  # It waits this long for a peer to connect before it advances its timer.
        (("--initial-election-tick-advance=false",), "pre-candidate", 20),
        (("--initial-election-tick-advance=false", "--pre-vote=false"), "candidate", 20),
    ],
)
async def test_the_first_election_follows_the_tick_advance_and_pre_vote_options(
    autojump_clock: MockClock,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    flags: tuple[str, ...],
    role: str,
    expected_seconds: int,
) -> None:
    """With an unresponsive peer, the first election starts after the full 20 s timeout unless ticks are advanced.

    It starts as a pre-vote unless that is turned off.
    """
    monkeypatch.setattr(random.SystemRandom, "randrange", lambda *arguments: 0)  # the shortest election timeout
    with capture_logs() as lines:

        def logged(text: str) -> list[str]:
            return [line["event"] for line in lines if text in line["event"]]

        async with member_with_silent_peer(tmp_path, "--heartbeat-interval=1000", "--election-timeout=20000", *flags):
            await seconds_until(lambda: logged("serving peer traffic"), 1e6)
            assert await seconds_until(lambda: logged("candidate at term")) == pytest.approx(expected_seconds, abs=1.5)
    assert f"became {role} at" in logged("candidate at term")[0]


async def test_raft_read_timeout_closes_a_silent_stream(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with member_with_silent_peer(tmp_path, "--raft-read-timeout=13s") as peer:
        stream = await peer.wait_for_connection(b"GET /raft/stream/")
        assert await seconds_until(lambda: stream.is_closed) == pytest.approx(13, abs=1)


async def test_raft_write_timeout_fails_a_snapshot_that_the_peer_does_not_read(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The kernel delays its last acknowledgement by the real clock.
    monkeypatch.setattr("dualmode.runtime.platform.acknowledged_bytes", lambda socket: 1)
    timeout_seconds = member_settings(tmp_path, free_url(), "--raft-write-timeout=13s").core.peer_write_seconds
    with socket.create_server(("127.0.0.1", 0)) as never_reads:
        async with running_peer(A, tmp_path, write_seconds=timeout_seconds) as member:
            member.transport.add_peer(B, (f"http://127.0.0.1:{never_reads.getsockname()[1]}",))
            member.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(*[bytes(1 << 20)] * 100))
            assert await seconds_until(lambda: member.receiver.snapshots) == pytest.approx(13, abs=1)
            assert member.receiver.snapshots == [(B, False)]  # the transfer to peer B was reported as failed


@pytest.mark.slow
@pytest.mark.parametrize("is_enabled", [False, True])
async def test_corruption_checks_run_only_when_enabled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock: MockClock, is_enabled: bool
) -> None:
    """The checks themselves are tested in tests/member/cluster/test_corruption.py."""
    checks: list[str] = []
    for name in ("check_at_start", "check_compaction"):

        async def record(self: CorruptionChecks, name: str = name) -> bool:
            checks.append(name)
            return True

        monkeypatch.setattr(CorruptionChecks, name, record)
    peer_urls = {name: free_url() for name in "ab"}
    flags = (
        "--initial-cluster=" + ",".join(f"{name}={url}" for name, url in peer_urls.items()),
        f"--initial-corrupt-check={is_enabled}",
        f"--compact-hash-check-enabled={is_enabled}",
        *("--compact-hash-check-time=200ms",) * is_enabled,
        "--heartbeat-interval=20",
        "--election-timeout=300",
    )
    async with AsyncExitStack() as stack:
        ready = []
        for name, url in peer_urls.items():
            settings = member_settings(tmp_path / name, free_url(), f"--name={name}", *flags, peer_url=url)
            ready.append(await stack.enter_async_context(running_member(settings, wait=False)))
        await seconds_until(lambda: all(event.is_set() for event in ready), 50)
        if is_enabled:
            await seconds_until(lambda: checks.count("check_compaction") >= 2, 50)
            assert checks.count("check_at_start") == 2
        else:
            clock.jump(61)  # the default interval
            await trio.testing.wait_all_tasks_blocked()
            assert not checks


@pytest.mark.slow
@pytest.mark.parametrize("is_strict", [False, True])
async def test_strict_reconfig_check_refuses_a_member_that_would_break_quorum(tmp_path: Path, is_strict: bool) -> None:
    """Two of three members run, so a fourth that is not running would cost the cluster its quorum."""
    url, peer_urls = free_url(), {name: free_url() for name in "abc"}
    flags = (
        "--initial-cluster=" + ",".join(f"{name}={url}" for name, url in peer_urls.items()),
        f"--strict-reconfig-check={is_strict}",
        "--heartbeat-interval=20",
        "--election-timeout=1000",
    )
    first = member_settings(tmp_path / "a", url, "--name=a", *flags, peer_url=peer_urls["a"])
    second = member_settings(tmp_path / "b", free_url(), "--name=b", *flags, peer_url=peer_urls["b"])
    request = pb.MemberAddRequest(peerURLs=[free_url()])
    async with running_member(second, wait=False), running_member(first), open_channel(url) as channel:
        with pytest.raises(CallError, match="unhealthy cluster") if is_strict else nullcontext():
            await EtcdClient(channel).call("/etcdserverpb.Cluster/MemberAdd", request, pb.MemberAddResponse)


# --- The v3 discovery service --------------------------------------------------------------------------------


def discovery_settings(directory: Path, endpoint: str, *flags: str) -> Any:
    return member_settings(directory, free_url(), "--discovery-token=t", f"--discovery-endpoints={endpoint}", *flags)


@pytest.mark.slow
async def test_discovery_succeeds_only_with_the_right_tls_and_login_options(
    tmp_path: Path, certs: Certificates
) -> None:
    url = free_url("https")
    pair = f"--discovery-cert={certs.client_cert}", f"--discovery-key={certs.client_key}"
    ca, user = f"--discovery-cacert={certs.ca}", ("--discovery-user=root", "--discovery-password=secret")
    tls = ClientTlsOptions(certs.ca, cert_file=certs.client_cert, key_file=certs.client_key)

    async def joins(directory: Path, *flags: str) -> bool:
        # With the same peer URL, every attempt registers the same member.
        own = f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"
        with capture_logs() as lines:

            def has_failed() -> bool:
                return any("discovery service request failed" in line["event"] for line in lines)

            async with running_member(discovery_settings(directory, url, *own, *flags), wait=False) as ready:
                await seconds_until(lambda: ready.is_set() or has_failed(), 60)
                return ready.is_set()

    peer_url = free_url()
    async with running_member(member_settings(tmp_path, url, *mutual_tls(certs))), open_channel(url, tls) as channel:
        await EtcdClient(channel).put(b"/_etcd/registry/t/_config/size", b"1")
        await enable_authentication(EtcdClient(channel))
        assert await joins(tmp_path / "all", *pair, ca, *user)
        assert await joins(tmp_path / "unverified", *pair, "--discovery-insecure-skip-tls-verify", *user)
        assert not await joins(tmp_path / "no-ca", *pair, *user)
        assert not await joins(tmp_path / "no-certificate", ca, *user)
        assert not await joins(tmp_path / "wrong-password", *pair, ca, user[0], "--discovery-password=wrong")


@pytest.mark.parametrize(
    ("greeting", "flags"),
    [
        (b"", ("--discovery-dial-timeout=8s", "--discovery-request-timeout=1h")),
        (HTTP2_GREETING, ("--discovery-request-timeout=8s",)),
    ],
)
async def test_discovery_timeouts_close_a_connection_to_a_silent_service(
    autojump_clock: MockClock, tmp_path: Path, greeting: bytes, flags: tuple[str, ...]
) -> None:
    """The dial timeout applies if the service sends nothing, and the request timeout after its HTTP/2 handshake."""
    async with (
        silent_server(greeting) as service,
        running_member(discovery_settings(tmp_path, service.url, *flags), wait=False),
    ):
        connection = await service.wait_for_connection()
        assert await seconds_until(lambda: connection.is_closed) == pytest.approx(8, abs=1)


async def test_discovery_keepalive_pings_and_then_closes_a_silent_connection(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    flags = "--discovery-request-timeout=1h", "--discovery-keepalive-time=17s", "--discovery-keepalive-timeout=11s"
    async with (
        silent_server(HTTP2_GREETING) as service,
        running_member(discovery_settings(tmp_path, service.url, *flags), wait=False),
    ):
        connection = await service.wait_for_connection()
        assert await seconds_until(lambda: HTTP2_PING in connection.received) == pytest.approx(17, abs=1)
        assert await seconds_until(lambda: connection.is_closed) == pytest.approx(11, abs=1.5)
