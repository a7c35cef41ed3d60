"""The limits within which a peer receives a snapshot, and the end of a transfer that stalls."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from dualmode.peer.member_state import MemberState
from dualmode.runtime import platform
from tests.harness.waiting import until
from tests.peer.fakes import A, B, FakeSnapshotSource, add_as_peers, running_peer, snapshot_message

MIB = 1 << 20
RESERVE_BYTES = 10_000


@pytest.mark.parametrize(("spare_bytes", "fits"), [(3 * MIB, True), (3 * MIB - 1, False), (2 * MIB, False)])
async def test_a_database_of_many_chunks_never_takes_more_than_the_disk_can_spare(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, spare_bytes: int, fits: bool
) -> None:
    """A database does not announce its size, and what has been written of it is no longer free."""
    taken = [0]

    def disk_status(path: Path) -> os.statvfs_result:
        taken.append(sum(one.stat().st_size for one in path.iterdir()))
        free = RESERVE_BYTES + spare_bytes - taken[-1]
        return os.statvfs_result((1, 1, 10 * RESERVE_BYTES, free, free, 0, 0, 0, 0, 255))

    monkeypatch.setattr(platform, "disk_status", disk_status)
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        b.service.state = lambda: MemberState("3.6.0", 1, 0, 1, 0)
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(*[bytes(MIB // 4)] * 12))
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, fits)]
    assert 0 < max(taken) <= spare_bytes


@pytest.mark.parametrize(("term", "is_accepted"), [(0, True), (1, False), (2, True), (3, True)])
async def test_only_the_snapshot_of_an_earlier_term_is_discarded(tmp_path: Path, term: int, is_accepted: bool) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        b.receiver.term, message = lambda: 2, snapshot_message(A, B)
        message.term = term
        a.transport.send_snapshot(message, source := FakeSnapshotSource(b"data"))
        await until(lambda: a.receiver.snapshots)
        assert (a.receiver.snapshots, source.is_refused) == ([(B, is_accepted)], False)


@pytest.mark.slow
async def test_a_transfer_to_a_peer_that_reads_nothing_fails_long_before_the_response_is_due(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with running_peer(A, tmp_path, write_seconds=0.05) as a:
            a.transport.add_peer(B, (f"http://127.0.0.1:{server.getsockname()[1]}",))
            source = FakeSnapshotSource(*[bytes(MIB)] * 64)
            source.store_bytes = 1 << 45
            a.transport.send_snapshot(snapshot_message(A, B), source)
            await until(lambda: a.receiver.snapshots, 30)
            assert (a.receiver.snapshots, source.is_closed) == ([(B, False)], True)
