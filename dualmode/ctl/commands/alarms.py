"""The `alarm list` and `alarm disarm` commands."""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.errors import check_count
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output.reply import CommandResult, Fields, Id, header_fields

#: The names of `AlarmType` values.
ALARMS: Final = {0: "NONE", 1: "NOSPACE", 2: "CORRUPT"}

#: Values of `AlarmRequest.AlarmAction`.
_GET, _DISARM = 0, 2


def format_alarms(response: pb.AlarmResponse) -> CommandResult:
    """Format a list of alarms."""

    def simple() -> bytes:
        return "".join(
            f"memberID:{alarm.memberID} alarm:{ALARMS.get(alarm.alarm, alarm.alarm)} \n" for alarm in response.alarms
        ).encode()

    def fields() -> Fields:
        lines = header_fields(response.header)
        for alarm in response.alarms:
            lines += [("MemberID", Id(alarm.memberID)), ("AlarmType", ALARMS.get(alarm.alarm, "")), ("", "")]
        return lines

    return CommandResult(simple, response, fields)


async def _call(etcd: EtcdClient, action: int, member_id: int = 0, alarm: int = 0) -> pb.AlarmResponse:
    request = pb.AlarmRequest(action=action, memberID=member_id, alarm=alarm)
    response: pb.AlarmResponse = await etcd.call("/etcdserverpb.Maintenance/Alarm", request, pb.AlarmResponse)
    return response


async def list_alarms(etcd: EtcdClient) -> pb.AlarmResponse:
    """Return the response that lists the active alarms of all members."""
    return await _call(etcd, _GET)


@command
async def list_all(session: Session, words: tuple[str, ...]) -> None:
    """List the active alarms of all members."""
    check_count(words, 0, "alarm list command accepts no arguments")
    async with session.client() as etcd:
        session.show(format_alarms(await list_alarms(etcd)))


@command
async def disarm(session: Session, words: tuple[str, ...]) -> None:
    """Disarm all alarms and print those that were active."""
    check_count(words, 0, "alarm disarm command accepts no arguments")
    disarmed = pb.AlarmResponse()
    async with session.client() as etcd:
        for alarm in (await list_alarms(etcd)).alarms:
            disarmed.alarms.extend((await _call(etcd, _DISARM, alarm.memberID, alarm.alarm)).alarms)
    session.show(format_alarms(disarmed))


ALARM: Final = Command(
    "alarm",
    help="List or disarm NOSPACE and CORRUPT alarms.",
    commands=[
        Command("list", list_all, help="List the active alarms."),
        Command("disarm", disarm, help="Disarm all alarms."),
    ],
)
