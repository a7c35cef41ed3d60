"""Output of the `alarm` commands."""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.output.reply import Fields, Id, Reply, header_fields

#: The names of `AlarmType` values.
ALARMS: Final = {0: "NONE", 1: "NOSPACE", 2: "CORRUPT"}


def alarms(response: pb.AlarmResponse) -> Reply:
    """Format a list of alarms."""

    def simple() -> bytes:
        return "".join(
            f"memberID:{one.memberID} alarm:{ALARMS.get(one.alarm, one.alarm)} \n" for one in response.alarms
        ).encode()

    def fields() -> Fields:
        lines = header_fields(response.header)
        for one in response.alarms:
            lines += [("MemberID", Id(one.memberID)), ("AlarmType", ALARMS.get(one.alarm, "")), ("", "")]
        return lines

    return Reply(simple, response, fields)
