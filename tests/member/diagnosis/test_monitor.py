"""Lasting findings appear in the log and in the service manager's status text."""

import trio
from structlog.testing import capture_logs

from dualmode.diagnosis.findings import Diagnosis, finding
from dualmode.member.diagnosis.monitor import Monitor
from dualmode.runtime.problems import Problem

HEALTHY = Diagnosis("", "leader")
LEADERLESS = Diagnosis("", "no leader", (finding(Problem.NO_LEADER, "", "Two are\ndown.", "Start them."),))
DEGRADED = Diagnosis("", "leader", (finding(Problem.MEMBER_DOWN, "m3", "m3 is down.", "Start it."),))
LOST, FOUND = "no leader: writes and linearizable reads are blocked", "there is a leader again"


async def monitored(*periods):
    """Return the log lines and status texts for diagnoses that each last the given seconds."""
    current, statuses = [HEALTHY], []
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Monitor(lambda: current[0], statuses.append, 1.0).run)
            await trio.sleep(1.5)
            for current[0], seconds in periods:
                await trio.sleep(seconds)
            nursery.cancel_scope.cancel()
    return lines, statuses


async def test_an_election_is_not_logged(autojump_clock):
    assert await monitored((LEADERLESS, 3), (HEALTHY, 2)) == ([], ["leader", "no leader", "leader"])


async def test_each_lasting_loss_of_the_leader_is_logged_once_a_minute_and_then_its_end(autojump_clock):
    lines, statuses = await monitored((LEADERLESS, 100), (HEALTHY, 9), (LEADERLESS, 5), (HEALTHY, 2))
    assert [line["event"] for line in lines] == [LOST, LOST, FOUND, LOST, FOUND]
    assert (lines[0]["remedy"], lines[2]["without_seconds"]) == ("Start them.", 100)
    assert statuses[2:4] == [f"{LOST}. Two are down. Start them.", "leader"]


async def test_a_warning_is_not_reported_as_ended_when_the_quorum_is_lost(autojump_clock):
    lines, _ = await monitored((DEGRADED, 100), (LEADERLESS, 5), (DEGRADED, 5), (HEALTHY, 2))
    down = "a member is not connected"
    assert [line["event"] for line in lines] == [down, LOST, FOUND, down, "a problem has ended"]


async def test_a_note_leaves_the_status_calm_and_does_not_delay_a_warning(autojump_clock):
    warning = finding(Problem.SLOW_DISK, "m1", "Slow.", "Move.")
    note = warning.as_note_if(True)
    lines, statuses = await monitored(
        (Diagnosis("", "leader", (note,)), 9), (Diagnosis("", "leader", (warning, note)), 2)
    )
    assert [line["log_level"] for line in lines] == ["info", "warning"]
    assert statuses == ["leader", "a disk is slow. Slow. Move."]
