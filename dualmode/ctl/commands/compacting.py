"""Does: `compaction`."""

from __future__ import annotations

from typing import Final

from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import switch
from dualmode.ctl.command_line.numbers import parse_int
from dualmode.ctl.faults import CommandError, check_count
from dualmode.ctl.output.reply import line
from dualmode.ctl.session import Session, command


@command
async def compact(session: Session, words: tuple[str, ...], physical: bool) -> None:
    """Compact the key history before a revision."""
    check_count(words, 1, "compaction command needs 1 argument")
    try:
        revision = parse_int(words[0])
    except ValueError as error:
        raise CommandError(str(error)) from None
    async with session.patient_client() if physical else session.client() as etcd:
        await etcd.compact(revision, physical)
    session.write(line(f"compacted revision {revision}")())


COMPACTION: Final = Command(
    "compaction",
    compact,
    "REVISION",
    help="Discard the key history before REVISION.",
    flags=[switch("physical", "Wait until the old revisions have been removed from the store.")],
)
