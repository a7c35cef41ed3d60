"""The disk space that peers report in link heartbeats."""

import pytest

from dualmode.peer.space_report import SpaceReport, decode_report
from tests.harness.waiting import until
from tests.peer.fakes import A, B, add_as_peers, open_streams, running_peer, wait_until_connected

FIRST, SECOND = SpaceReport(1, -2, 3, 4, 8, 9), SpaceReport(2**63, 5, -6, 7)


def test_a_report_may_be_missing_or_have_later_fields():
    encoded = FIRST.encode()
    assert [decode_report(one) for one in (b"", encoded[:-1], encoded, encoded + b"more")] == [None, None, FIRST, FIRST]


def test_more_space_than_a_field_can_hold_is_still_ample():
    assert decode_report(SpaceReport(1, 2**76, -(2**76), 0).encode()) == SpaceReport(1, 2**63 - 1, 1 - 2**63, 0)


async def test_a_report_is_known_from_the_start_of_a_stream_until_its_end(tmp_path):
    async with running_peer(A, tmp_path) as a:
        async with running_peer(B, tmp_path) as b:
            b.transport.report_space(FIRST, is_urgent=False)
            add_as_peers(a, b)
            await wait_until_connected(a, b)
            await until(lambda: a.transport.space_of(B) == FIRST)
            assert (b.transport.space_of(A), b.transport.space_of(99), a.receiver.messages) == (None, None, [])
        await until(lambda: a.transport.active_since(B) is None)
        assert a.transport.space_of(B) is None


@pytest.mark.parametrize("is_urgent", [False, True])
async def test_a_report_goes_with_the_link_heartbeat_unless_it_is_urgent(tmp_path, monkeypatch, is_urgent):
    monkeypatch.setattr("dualmode.peer.transport.PEER_HEARTBEAT_SECONDS", 1000 if is_urgent else 0.01)
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        for report in FIRST, SECOND:
            b.transport.report_space(report, is_urgent)
            await until(lambda report=report: a.transport.space_of(B) == report)


async def test_a_peer_that_reconnects_learns_the_latest_report_without_waiting_for_a_heartbeat(tmp_path, monkeypatch):
    monkeypatch.setattr("dualmode.peer.transport.PEER_HEARTBEAT_SECONDS", 1000)
    async with running_peer(B, tmp_path) as b:
        for report in FIRST, SECOND:
            b.transport.report_space(report, is_urgent=True)
            async with running_peer(A, tmp_path) as a:
                add_as_peers(a, b)
                await until(lambda a=a, report=report: a.transport.space_of(B) == report)
            await until(lambda: not open_streams(b, A))
