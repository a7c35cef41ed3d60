"""The `compaction`, `defrag` and `downgrade` commands."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import boolean, optional_dir
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.commands.endpoints import cluster_flag, endpoints_of
from dualmode.ctl.errors import CommandError, Exit, as_command_error, bad_arguments, check_count
from dualmode.ctl.invocation.call import Call
from dualmode.ctl.invocation.session import Session, command
from dualmode.ctl.output.reply import CommandResult, line


@command
async def compact(session: Session, words: tuple[str, ...], physical: bool) -> None:
    """Compact the key history before a revision."""
    check_count(words, 1, "compaction command needs 1 argument")
    try:
        revision = parse_int(words[0])
    except ValueError as error:
        raise CommandError(str(error)) from None
    async with session.client_without_timeout() if physical else session.client() as etcd:
        await etcd.compact(revision, physical)
    session.write(line(f"compacted revision {revision}")())


COMPACTION: Final = Command(
    "compaction",
    compact,
    "REVISION",
    help="Discard the key history before REVISION.",
    flags=[boolean("physical", "Wait until the old revisions have been removed from the store.")],
)


def _defrag(call: Call, words: tuple[str, ...], cluster: bool, data_dir: Path | None) -> int | None:
    if data_dir is None:
        return _defragment_running(call, cluster)
    from dualmode.ctl.commands.data_dirs import defragment_data_dir

    return defragment_data_dir(call, data_dir)


@command
async def _defragment_running(session: Session, cluster: bool) -> int:
    code = int(Exit.OK)
    for endpoint in await endpoints_of(session, cluster):
        try:
            await defragment(session, endpoint)
            session.write(line(f"Finished defragmenting etcd member[{endpoint}]")())
        except CallError as error:
            code = as_command_error(error).code
            session.warn(f"Failed to defragment etcd member[{endpoint}] ({error.message})")
    return code


async def defragment(session: Session, endpoint: str) -> None:
    """Defragment the member at `endpoint`, without a timeout."""
    async with session.client_without_timeout(endpoint) as etcd:
        await etcd.call("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)


DEFRAG: Final = Command(
    "defrag",
    _defrag,
    help="Reclaim unused disk space on the endpoints.",
    flags=[cluster_flag(), optional_dir("data-dir", "Defragment this stopped member's data directory instead.")],
)


#: Values of `DowngradeRequest.DowngradeAction`.
_VALIDATE, _ENABLE, _CANCEL = range(3)


async def _downgrade(session: Session, action: int, name: str, version: str = "") -> None:
    async with session.client() as etcd:
        request = pb.DowngradeRequest(action=action, version=version)
        response = await etcd.call("/etcdserverpb.Maintenance/Downgrade", request, pb.DowngradeResponse)
    session.show(CommandResult(line(f"Downgrade {name} success, cluster version {response.version}"), response))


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
