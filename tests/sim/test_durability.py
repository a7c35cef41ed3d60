"""Members on very slow disks, and broken ones that release a vote or an acknowledgement before its sync."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import trio

from dualmode.member.replica.log_writer import LogWrite
from dualmode.raft import MessageType
from tests.sim.__main__ import told
from tests.sim.disk import SimulatedDiskSync
from tests.sim.node import Life
from tests.sim.run import run_plan
from tests.sim.scenarios import in_every_life, steady, stormy

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = [pytest.mark.plain, pytest.mark.slow]


def releases_early(kind: MessageType, is_to_itself: bool = False) -> Callable[[Life], None]:
    """Return a bug that delivers messages of `kind` when their write is submitted, if no new term delays them."""

    def spoil(life: Life) -> None:
        replica: Any = life.member.replica
        node, writer = replica.node, replica._log_writer
        submit = writer.submit

        def hasty(write: LogWrite) -> None:
            is_held = kind is MessageType.APPEND_RESPONSE and not writer.is_durable(node.term, node.vote)
            early = [one for one in write.responses if one.type is kind and (one.to == node.id) == is_to_itself]
            if early and not is_held:
                write.responses = [one for one in write.responses if all(one is not other for other in early)]
                replica.peer_messages.send(node.report_written(early))
            submit(write)

        writer.submit = hasty

    return spoil


@pytest.mark.parametrize(
    ("spoil", "fault"),
    [
        pytest.param(releases_early(MessageType.APPEND_RESPONSE), "acknowledges entry", id="follower"),
        pytest.param(releases_early(MessageType.APPEND_RESPONSE, True), "counts its own copy", id="leader"),
        pytest.param(releases_early(MessageType.VOTE_RESPONSE), "casts its vote", id="voter"),
        pytest.param(releases_early(MessageType.VOTE), "casts its vote", id="candidate"),
    ],
)
def test_a_message_that_precedes_its_sync_is_detected(spoil: Callable[[Life], None], fault: str) -> None:
    assert fault in (run_plan(stormy(0), prepare=in_every_life(spoil)).fault or "no violation")


def test_a_leader_is_elected_although_a_sync_outlasts_the_election_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    async def sync_slowly(disk_sync: SimulatedDiskSync, sync: Callable[[], None]) -> None:
        await trio.sleep(1.2)
        sync()

    monkeypatch.setattr(SimulatedDiskSync, "sync", sync_slowly)
    outcome = run_plan(replace(steady(0, "crash the leader"), slow_syncs=1.0, writers=1, lease_holders=0))
    assert outcome.fault is None, told(outcome)
