"""Does: `defrag`: running members, one after the other, or the data dir of one that is stopped."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.ctl.call import Call
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import path
from dualmode.ctl.commands.endpoints import endpoints_of, whole_cluster
from dualmode.ctl.faults import Exit, ending_of
from dualmode.ctl.output.reply import line
from dualmode.ctl.session import Session, command


def _run(call: Call, words: tuple[str, ...], cluster: bool, data_dir: Path | None) -> int | None:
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
            code = ending_of(error).code
            session.warn(f"Failed to defragment etcd member[{endpoint}] ({error.message})")
    return code


async def defragment(session: Session, endpoint: str) -> None:
    """Defragment the member at `endpoint`, without a timeout."""
    async with session.patient_client(endpoint) as etcd:
        await etcd.call("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)


DEFRAG: Final = Command(
    "defrag",
    _run,
    help="Reclaim unused disk space on the endpoints.",
    flags=[whole_cluster(), path("data-dir", "Defragment this stopped member's data directory instead.")],
)
