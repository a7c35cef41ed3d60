"""The log messages about a missing leader and the voters that are not connected."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from dualmode.member.cluster.quorum_monitor import QuorumMonitor, describe_no_leader
from dualmode.member.manual_start import Unsupervised
from dualmode.member.unattended.supervisor import Supervisor
from dualmode.peer.member import Member

VOTERS = [Member(1, ("http://a:1",), "one"), Member(2, ("http://b:1",), "two"), Member(0xC, ("http://c:1",))]


@pytest.mark.parametrize(
    ("missing", "message"),
    [
        (VOTERS[1:], "2 of 3 voters are needed, and these are not connected: two (http://b:1), c (http://c:1). Start"),
        (VOTERS[1:2], "2 of 3 voters are connected, which is a quorum, but they elect no leader"),
    ],
)
def test_the_no_leader_message_describes_the_cause(missing: list[Member], message: str) -> None:
    assert describe_no_leader(VOTERS, missing, "").startswith(message)


async def test_a_lasting_leader_loss_and_its_recovery_are_logged(autojump_clock: Any) -> None:
    """With a 1 s election timeout, 3 s without a leader are not logged, and 100 s are logged once a minute.

    The next loss is logged although it follows within a minute.
    """
    membership = SimpleNamespace(members=lambda: [*VOTERS, Member(4, ("http://d:1",), "learner", is_learner=True)])
    replica: Any = SimpleNamespace(
        has_leader=True,
        is_cut_off_by_disk=False,
        node=SimpleNamespace(id=1),
        applier=SimpleNamespace(membership=membership),
    )
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(QuorumMonitor(replica, lambda member_id: None, 1.0).run, "advice")
            for has_leader, seconds in (
                (True, 9.5),
                (False, 3),
                (True, 2),
                (False, 100),
                (True, 9),
                (False, 5),
                (True, 2),
            ):
                replica.has_leader = has_leader
                await trio.sleep(seconds)
            nursery.cancel_scope.cancel()
    messages = [line["event"] for line in lines]
    lost, found = "no leader: writes and linearizable reads are blocked", "there is a leader again"
    assert messages == [lost, lost, found, lost, found]
    assert "two (http://b:1), c (http://c:1)" in lines[0]["error"]


@pytest.mark.parametrize(("supervision", "advises_forcing"), [(Unsupervised, True), (Supervisor, False)])
def test_only_a_manual_member_advises_forcing_without_knowing_the_other_logs(supervision, advises_forcing) -> None:
    text = describe_no_leader(VOTERS, VOTERS[1:], supervision.quorum_loss_advice)
    assert ("--force-new-cluster" in text) is advises_forcing
