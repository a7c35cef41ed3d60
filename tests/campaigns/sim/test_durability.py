"""Members on very slow disks, and broken ones that release a vote or an acknowledgement before its sync."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from dualmode.member.replica.log_writer import LogWrite
from dualmode.raft import MessageType
from tests.campaigns.sim.__main__ import describe_failure
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.run import run_plan
from tests.campaigns.sim.scenarios import SEEDS, frequent_faults_plan, in_every_member, is_detected, single_fault_plan

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = [pytest.mark.plain, pytest.mark.slow]


def releases_early(kind: MessageType, is_to_itself: bool = False) -> Callable[[MemberProcess], None]:
    """Return a bug that delivers messages of `kind` when their write is submitted, if no new term delays them."""

    def inject_bug(process: MemberProcess) -> None:
        replica: Any = process.member.replica
        node, writer = replica.node, replica._log_writer
        submit = writer.submit

        def submit_and_release(write: LogWrite) -> None:
            is_held = kind is MessageType.APPEND_RESPONSE and not writer.is_durable(node.term, node.vote)
            early = [one for one in write.responses if one.type is kind and (one.to == node.id) == is_to_itself]
            if early and not is_held:
                write.responses = [one for one in write.responses if all(one is not other for other in early)]
                replica.peer_messages.send(node.report_written(early))
            submit(write)

        writer.submit = submit_and_release

    return inject_bug


@pytest.mark.full
@pytest.mark.parametrize(
    ("inject_bug", "violation"),
    [
        pytest.param(releases_early(MessageType.APPEND_RESPONSE), "acknowledges entry", id="follower"),
        pytest.param(releases_early(MessageType.APPEND_RESPONSE, True), "counts its own copy", id="leader"),
        pytest.param(releases_early(MessageType.VOTE_RESPONSE), "casts its vote", id="voter"),
        pytest.param(releases_early(MessageType.VOTE), "casts its vote", id="candidate"),
    ],
)
def test_a_raft_message_released_before_its_disk_sync_is_detected(
    inject_bug: Callable[[MemberProcess], None], violation: str
) -> None:
    """Each bug delivers one type of Raft message before its data is on disk. The simulation must report `violation`.

    `True` selects the acknowledgement that a leader sends to itself.
    """
    assert is_detected(map(frequent_faults_plan, SEEDS), violation, in_every_member(inject_bug))


def test_a_leader_is_elected_although_a_sync_outlasts_the_election_timeout() -> None:
    """Every disk sync takes 1.2 seconds when the leader fails. Failing to elect another would count as a violation."""
    plan = replace(single_fault_plan(0, "crash the leader"), seconds=0.0, single_fault="elect on slow disks")
    outcome = run_plan(plan)
    assert outcome.violation is None, describe_failure(outcome)
    assert outcome.counts["single fault"] == 1
