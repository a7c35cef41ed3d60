"""Does: `downgrade validate`, `enable` and `cancel`, which came with etcdctl 3.6."""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.faults import bad_arguments, check_count
from dualmode.ctl.output.reply import Reply, line
from dualmode.ctl.session import Session, command

#: Values of `DowngradeRequest.DowngradeAction`.
_VALIDATE, _ENABLE, _CANCEL = range(3)


async def _downgrade(session: Session, action: int, name: str, version: str = "") -> None:
    async with session.client() as etcd:
        request = pb.DowngradeRequest(action=action, version=version)
        response = await etcd.call("/etcdserverpb.Maintenance/Downgrade", request, pb.DowngradeResponse)
    session.show(Reply(line(f"Downgrade {name} success, cluster version {response.version}"), response))


def _version(words: tuple[str, ...]) -> str:
    if not words:
        raise bad_arguments("TARGET_VERSION not provided")
    check_count(words, 1, "too many arguments")
    return words[0]


@command
async def validate(session: Session, words: tuple[str, ...]) -> None:
    """Check whether the cluster can be downgraded to a version."""
    await _downgrade(session, _VALIDATE, "validate", _version(words))


@command
async def enable(session: Session, words: tuple[str, ...]) -> None:
    """Start downgrading the cluster to a version."""
    await _downgrade(session, _ENABLE, "enable", _version(words))


@command
async def cancel(session: Session, words: tuple[str, ...]) -> None:
    """Cancel the downgrade in progress."""
    await _downgrade(session, _CANCEL, "cancel")


DOWNGRADE: Final = Command(
    "downgrade",
    help="Downgrade the cluster to the previous minor version.",
    commands=[
        Command("validate", validate, "VERSION", help="Check whether the cluster can be downgraded to VERSION."),
        Command("enable", enable, "VERSION", help="Start downgrading the cluster to VERSION, such as 3.5."),
        Command("cancel", cancel, help="Cancel the downgrade in progress."),
    ],
)
