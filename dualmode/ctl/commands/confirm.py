"""The command `backup confirm`, which shows that a cluster was restored from the backup that was prepared for it."""

from __future__ import annotations

import tempfile
from hashlib import sha256
from pathlib import Path
from typing import Final

from dualmode.api import mvccpb
from dualmode.api.key_range import TO_THE_END
from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.format.names import MINIMUM_BUMP
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past
from dualmode.ctl.backup_source import IDENTITY, only_argument, open_past
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.errors import CommandError
from dualmode.ctl.history import RangeHistory, with_remedies
from dualmode.ctl.output.report import counted
from dualmode.ctl.progress import ProgressPrinter
from dualmode.ctl.session import BLOCKING_LINK, Session, command
from dualmode.ctl.termination import clean_up_on_signal

_REMEDY: Final = "Stop all members, move the data of each aside, and restore from that location"


class _Keys:
    """The number of keys in a state, and a digest of them that does not depend on their order."""

    def __init__(self) -> None:
        self.count = self.digest = 0

    def add(self, kv: mvccpb.KeyValue) -> None:
        self.count += 1
        self.digest ^= int.from_bytes(sha256(kv.SerializeToString()).digest())


@command
async def _confirm(session: Session, words: tuple[str, ...], identity: Path | None) -> None:
    expected = _Keys()
    with clean_up_on_signal(), open_past(only_argument(words), identity) as past:
        entry = _chosen(past)
        for _, value in past.rows(PastState.of(entry)):
            expected.add(mvccpb.KeyValue.FromString(value))
    for endpoint in session.endpoints:
        with with_remedies(f"read the keys of {endpoint}", "read", "run this again"):
            await _check_endpoint(session, endpoint, entry, expected)
    when = f", prepared at {format_time(entry.backup.taken_at)}" if entry.record.is_prepared else ""
    print(f"The cluster has the state of {entry.backup.name}: {counted(expected.count, 'key')}{when}.")


def _chosen(past: Past) -> RecordedBackup:
    entries = [entry for entry in past.histories.entries if entry.record.is_prepared or past.file_name]
    if not entries:
        raise CommandError(f"no backup was prepared in {past}; name the location that `backup prepare` wrote to")
    return max(entries, key=lambda entry: entry.record.revision)


async def _check_endpoint(session: Session, endpoint: str, entry: RecordedBackup, expected: _Keys) -> None:
    """Compare the oldest state of a member, which is the restored one until the next compaction."""
    backup, record = entry
    history = RangeHistory(session.cluster(BLOCKING_LINK, endpoint), b"\0", TO_THE_END)
    oldest = await history.oldest_revision()
    least = record.revision if record.is_prepared else record.revision + MINIMUM_BUMP
    if oldest < least:
        raise CommandError(
            f"{endpoint} was not restored from {backup}: its history begins at revision {oldest}, not at {least} or "
            f"later. {_REMEDY}"
        )
    found, progress = _Keys(), ProgressPrinter()
    async for page in history.pages(oldest):
        for kv in page:
            found.add(kv)
        progress("keys compared", found.count)
    if found.digest != expected.digest and not (record.is_prepared and _began_at(session, endpoint, record.revision)):
        raise CommandError(
            f"{endpoint} does not have the state of {backup}: its {counted(found.count, 'key')} at revision {oldest} "
            f"differ from the {expected.count:,} in that backup. If it has been compacted since the restore, that may "
            f"be the cause. Otherwise: {_REMEDY}"
        )


def _began_at(session: Session, endpoint: str, revision: int) -> bool:
    """Return whether a member says that it was restored from a backup with `revision`. etcd does not say."""
    from dualmode.ctl.snapshot_save import save  # slow to import

    with clean_up_on_signal(), tempfile.TemporaryDirectory(prefix="dualmode-") as directory:
        return save(session.options, Path(directory, "snapshot"), endpoint).epochs.restored_revision == revision


CONFIRM: Final = Command(
    "confirm",
    _confirm,
    "LOCATION|FILE",
    roles=["input"],
    help="Fail unless every endpoint was restored from the backup that was last prepared in LOCATION, or from FILE. "
    "Writes since the restore do not matter.",
    flags=[IDENTITY],
)
