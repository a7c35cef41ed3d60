"""The command `backup confirm`, which shows that a cluster was restored from the backup that was prepared for it."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from typing import Final

from dualmode.api import etcdserverpb, mvccpb
from dualmode.api.key_range import TO_THE_END
from dualmode.api.snapshot_epochs import EPOCH_REQUEST, epochs_in
from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.format.names import MINIMUM_BUMP
from dualmode.backups.planning.points import format_time
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past
from dualmode.client.core.cluster import Cluster
from dualmode.ctl.backup.source import IDENTITY, SKIP_HASH_CHECK, only_argument, open_past
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.errors import CommandError
from dualmode.ctl.invocation.session import BLOCKING_LINK, Session, command
from dualmode.ctl.keyspace.history import RangeHistory, with_remedies
from dualmode.ctl.output.report import counted
from dualmode.ctl.terminal.progress import ProgressPrinter
from dualmode.ctl.terminal.termination import clean_up_on_signal

_REMEDY: Final = "Stop all members, move the data of each aside, and restore from that location"


class _Keys:
    """The number of keys in a state, and a digest of them that does not depend on their order."""

    def __init__(self) -> None:
        self.count = self.digest = 0

    def add(self, kv: mvccpb.KeyValue) -> None:
        self.count += 1
        self.digest ^= int.from_bytes(sha256(kv.SerializeToString()).digest())


@command
async def _confirm(session: Session, words: tuple[str, ...], identity: Path | None, skip_hash_check: bool) -> None:
    expected = _Keys()
    with clean_up_on_signal(), open_past(only_argument(words), identity, verifies=not skip_hash_check) as past:
        entry = _chosen(past)
        for _, value in past.rows(PastState.of(entry)):
            expected.add(mvccpb.KeyValue.FromString(value))
    for endpoint in session.endpoints:
        with with_remedies(f"read the keys of {endpoint}", "read", "run this again"):
            await _check_endpoint(session, endpoint, entry, expected, is_file=bool(past.file_name))
    when = f" and was prepared at {format_time(entry.backup.taken_at)}" if entry.record.is_prepared else ""
    print(f"The cluster was restored from {entry.backup.name}, which has {counted(expected.count, 'key')}{when}.")
    request = etcdserverpb.RangeRequest(key=b"\0", range_end=TO_THE_END, count_only=True)
    cluster = session.cluster(BLOCKING_LINK)
    now = await cluster.call("/etcdserverpb.KV/Range", request, etcdserverpb.RangeResponse, repeatable=True)
    print(f"The cluster now has {counted(now.count, 'key')}, at revision {now.header.revision}.")


def _chosen(past: Past) -> RecordedBackup:
    entries = [entry for entry in past.histories.entries if entry.record.is_prepared or past.file_name]
    if not entries:
        raise CommandError(f"no backup was prepared in {past}; name the location that `backup prepare` wrote to")
    return max(entries, key=lambda entry: entry.record.revision)


async def _check_endpoint(
    session: Session, endpoint: str, entry: RecordedBackup, expected: _Keys, is_file: bool
) -> None:
    """Raise CommandError unless a member began with the backup that was last prepared.

    That it began with the same keys is not enough, because an earlier restore may have chosen them too. Only the
    revision is new with each `prepare`. A file may have been restored any number of times, so for a file, and for a
    member that does not report that revision, the current keys must be those of the backup.
    """
    backup, record = entry
    cluster = session.cluster(BLOCKING_LINK, endpoint)
    history = RangeHistory(cluster, b"\0", TO_THE_END)
    oldest = await history.oldest_revision()
    least = record.revision if record.is_prepared else record.revision + MINIMUM_BUMP
    if oldest < least:
        raise CommandError(
            f"{endpoint} was not restored from {backup}: its history begins at revision {oldest}, not at {least} or "
            f"later. {_REMEDY}"
        )
    if not is_file and oldest == record.revision:
        revision, cause = oldest, ""
    elif not is_file and (restored := await _restored_revision(cluster)):
        if restored == record.revision:
            return
        raise CommandError(
            f"{endpoint} does not have the state of {backup}: it was restored from another backup, with revision "
            f"{restored}. {_REMEDY}"
        )
    else:
        revision = await history.current_revision()
        cause = "If you are sure that it was just restored, later writes are the cause. Otherwise: "
    found, progress = _Keys(), ProgressPrinter()
    async for page in history.pages(revision):
        for kv in page:
            found.add(kv)
        progress("keys compared", found.count)
    if found.digest != expected.digest:
        raise CommandError(
            f"{endpoint} does not have the state of {backup}: its {counted(found.count, 'key')} at revision {revision} "
            f"differ from the {expected.count:,} in that backup. A proxy with a namespace shows only some keys, so "
            f"first check that this endpoint is a member. {cause}{_REMEDY}"
        )


async def _restored_revision(cluster: Cluster) -> int:
    """Return the revision of the backup from which a member's cluster was restored, or 0. etcd does not report it."""
    path, request = "/etcdserverpb.Maintenance/Status", etcdserverpb.StatusRequest.FromString(EPOCH_REQUEST)
    return epochs_in(await cluster.call(path, request, etcdserverpb.StatusResponse, repeatable=True)).restored_revision


CONFIRM: Final = Command(
    "confirm",
    _confirm,
    "LOCATION|FILE",
    roles=["input"],
    help="Fail unless every endpoint was restored from the backup that was last prepared in LOCATION, or from FILE. "
    "With LOCATION, writes since the restore do not matter. With FILE, the keys must be unchanged, because an earlier "
    "restore may have used it too.",
    flags=[IDENTITY, SKIP_HASH_CHECK],
)
