"""Every member logs the active alarms."""

import pytest
from structlog.testing import capture_logs

from dualmode.api import etcdserverpb as pb
from dualmode.member.maintenance import alarm_log
from dualmode.member.state.alarms import CORRUPT, NOSPACE
from dualmode.storage.mvcc.store import Store


@pytest.mark.parametrize(("kind", "name"), [(NOSPACE, "NOSPACE"), (CORRUPT, "CORRUPT")])
def test_an_alarm_is_logged_when_raised_at_startup_and_when_disarmed(store: Store, kind: int, name: str) -> None:
    activate = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=0xA, alarm=kind)
    store.begin_batch()
    with capture_logs() as lines:
        alarms = alarm_log.logged_alarms(store)
        alarms.apply(activate)
        alarms.apply(activate)
        alarm_log.logged_alarms(store)  # at the next start
        alarms.apply(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=0xA, alarm=kind))
    assert [(line["event"].partition(":")[0], line["log_level"]) for line in lines] == [
        ("alarm raised", "warning"),
        ("alarm raised", "warning"),
        ("alarm disarmed", "info"),
    ]
    assert all((line["alarm"], line["member_id"]) == (name, "a") for line in lines)
