"""Log each change of an alarm on every member, since an operator may read any member's log when writes fail."""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb
from dualmode.member.state.alarms import CORRUPT, NOSPACE, Alarms
from dualmode.member.state.buckets import BucketRows
from dualmode.runtime import log

_MESSAGES: Final = {
    NOSPACE: "alarm raised: requests that need space are refused",
    CORRUPT: "alarm raised: writes are refused because a member's data differs",
}
_NAMES: Final = {NOSPACE: "NOSPACE", CORRUPT: "CORRUPT"}

_log = log.get("member")


def logged_alarms(rows: BucketRows) -> Alarms:
    """Return the alarms in `rows`. The active ones are logged, and so is every later change."""
    alarms = Alarms(rows, _log_alarm)
    for alarm in alarms.raised():
        _log_alarm(alarm, True)
    return alarms


def _log_alarm(alarm: etcdserverpb.AlarmMember, is_raised: bool) -> None:
    fields = {"alarm": _NAMES.get(alarm.alarm, str(alarm.alarm)), "member_id": f"{alarm.memberID:x}"}
    if is_raised:
        _log.warning(_MESSAGES.get(alarm.alarm, "alarm raised"), **fields)
    else:
        _log.info("alarm disarmed", **fields)
