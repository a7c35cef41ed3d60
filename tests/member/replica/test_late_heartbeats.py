"""The warning about late heartbeats is rate-limited."""

from structlog.testing import capture_logs

from dualmode.member.replica.replica import LateHeartbeats
from dualmode.member.replica.replica_counters import ReplicaCounters


def test_late_heartbeats_are_logged_once_a_minute_with_a_count() -> None:
    """The heartbeat interval is 0.1 s. `note` takes the current time and the measured delay, both in seconds."""
    counters = ReplicaCounters()
    late = LateHeartbeats(0.1, counters)
    with capture_logs() as lines:
        for now in (5.0, 6.0, 7.0, 65.0):
            late.note(now, 0.25)
    assert counters.late_heartbeats == 4
    assert all("failed to send out heartbeat on time" in line["event"] for line in lines)
    assert [(line["took"], line["times"]) for line in lines] == [("250ms", 1), ("250ms", 3)]
