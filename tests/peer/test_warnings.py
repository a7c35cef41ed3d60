"""A problem with a peer is logged as one line with the cause and the remedy."""

from __future__ import annotations

import datetime
import socket
from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from dualmode.peer.data_dir_identity import DataDir
from dualmode.peer.failures import Failure
from dualmode.peer.identity_headers import CLUSTER_MISMATCH
from dualmode.peer.interface import MemberIdentity
from dualmode.peer.refusals import RefusedRequests
from dualmode.peer.routes import PeerEndpoints
from dualmode.runtime.conditions import Conditions
from tests.harness.waiting import until
from tests.peer.fakes import A, B, PeerNode, add_as_peers, running_peer, wait_until_connected
from tests.peer.request_heads import head


async def first_warning(node: PeerNode, lines: list[Any]) -> str:
    """Wait for the first warning about a peer, and return its error text."""
    await until(lambda: any(line["event"] == "problem with a peer" for line in lines))
    return str(next(line["error"] for line in lines if line["event"] == "problem with a peer"))


async def test_a_peer_that_accepts_connections_but_does_not_respond_is_logged(tmp_path: Path) -> None:
    """The peer may be frozen, or another program may be using its port."""
    with socket.create_server(("127.0.0.1", 0)) as silent, capture_logs() as lines:
        async with running_peer(A, tmp_path, read_seconds=0.1) as a:
            a.transport.add_peer(B, (f"http://127.0.0.1:{silent.getsockname()[1]}",))
            warning = await first_warning(a, lines)
    assert "accepted the connection but did not respond within 0.1 s" in warning


async def test_a_refused_connection_is_logged(tmp_path: Path) -> None:
    with socket.socket() as bound, capture_logs() as lines:
        bound.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{bound.getsockname()[1]}"
        async with running_peer(A, tmp_path) as a:
            a.transport.add_peer(B, (f"http://{address}",))
            warning = await first_warning(a, lines)
    assert warning.startswith(f"no connection to {address}: ")
    assert warning.endswith("Connection refused")


async def test_a_second_process_is_logged_as_a_copy_only_if_the_first_ones_stream_stays_open(tmp_path: Path) -> None:
    """After a power cut, the restarted peer calls while the stream from its previous process is still timing out."""
    with capture_logs() as lines:
        async with running_peer(A, tmp_path, read_seconds=0.02) as a:
            a.transport.identity.data_dirs.own = DataDir("a")
            a.transport.add_peer(B, ())
            peer = a.transport.peers[B]
            assert not peer.has_data_dir_conflict(b"b first - -", is_response=True)
            peer.stream_opened("message")
            assert peer.has_data_dir_conflict(b"b second - -")
            assert not any(line["event"] == "problem with a peer" for line in lines)
            await trio.sleep(0.04)
            assert peer.has_data_dir_conflict(b"b second - -")
            assert "another process runs with a copy" in await first_warning(a, lines)


async def test_clock_skew_is_logged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def an_hour_ago(self: PeerEndpoints, head: object, body: bytes) -> tuple[int, bytes, str]:
        now = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=1)
        return 200, f'{{"OK":true,"Now":"{now.isoformat()}"}}'.encode(), "text/plain"

    monkeypatch.setattr(PeerEndpoints, "probing", an_hour_ago)
    monkeypatch.setattr("dualmode.peer.transport.PEER_PROBE_SECONDS", 0.01)
    with capture_logs() as lines:
        async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            warning = await first_warning(a, lines)
    # The reported difference is about 3600 s.
    assert warning.startswith("its clock is 3")
    assert "s behind this member's: synchronise both with NTP" in warning


async def test_a_connected_peer_is_logged_with_the_etcd_message(tmp_path: Path) -> None:
    """Container images start a member that has data and wait for this line. It appears for each of two streams."""
    with capture_logs() as lines:
        async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            await wait_until_connected(a, b)
    event = "established TCP streaming connection with remote peer"
    assert [line["peer_id"] for line in lines if line["event"] == event].count(f"{B:x}") == 2


async def test_a_cluster_id_mismatch_is_logged_with_the_etcd_message(tmp_path: Path) -> None:
    with capture_logs() as lines:
        async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path, cluster_id=0xC2) as b:
            a.transport.add_peer(B, (b.url,))
            warning = await first_warning(a, lines)
    assert warning.startswith("cluster ID mismatch: the peer belongs to another cluster.")
    [refused] = [line for line in lines if line["event"] == "request cluster ID mismatch"]
    assert (refused["remote_peer_cluster_id"], refused["remote_peer_id"]) == ("c1", f"{A:x}")


async def test_a_member_of_another_cluster_that_keeps_calling_is_a_condition(autojump_clock):
    refused, reported = RefusedRequests(MemberIdentity(1, 2, (), "3.6.0")), Conditions(trio.current_time)
    with reported.collecting():
        for _ in range(3):
            assert not reported.current()
            refused.record(CLUSTER_MISMATCH, head(x_peerurls="http://other:2380"))
            await trio.sleep(10)
    [condition] = reported.current()
    assert "http://other:2380" in condition.evidence
    assert "member remove" in condition.remedy


@pytest.mark.parametrize(
    ("kinds", "is_silent", "is_reported"),
    [(["msgapp"], True, True), (["msgapp"], False, False), (["msgapp", "message"], True, False)],
    ids=["one stalls", "one is closed", "both stall"],
)
async def test_a_stream_that_keeps_stalling_beside_a_working_one_is_reported(tmp_path, kinds, is_silent, is_reported):
    now = [0.0]
    conditions = Conditions(lambda: now[0])
    async with running_peer(A, tmp_path) as a:
        a.transport.add_peer(B, ())
        peer = a.transport.peers[B]
        peer.stream_opened("message")
        peer.stream_opened("msgapp")
        with conditions.collecting():
            for _ in range(4):
                now[0] += 5
                for _ in kinds:
                    peer.stream_closed(Failure(""), is_silent=is_silent)
                for kind in kinds:
                    peer.stream_opened(kind)
    assert len(conditions.current()) == is_reported
    for one in conditions.current():  # Random loss stalls a stream too.
        assert "large" not in one.evidence + one.problem.summary
        assert 0 <= one.remedy.find("`ping -c 100 PEER`") < one.remedy.find("MTU")
