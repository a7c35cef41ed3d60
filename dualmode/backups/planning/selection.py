"""Decide which backup is the newest. There is no I/O here."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dualmode.backups.errors import AmbiguousBackupsError, DamagedBackupError, NoBackupsError
from dualmode.backups.format.listing import Backup, time_order
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.planning.histories import Histories, History
from dualmode.backups.planning.history_reports import describe, describe_empty, describe_end, stranded_hints

#: A chain that ends this long before a backup may still be running: without writes, a job uploads once per minute.
_IDLE_CHAIN_SECONDS: Final = 90.0


def select_newest(histories: Histories, candidate: str = "", bridged: Collection[str] = ()) -> Backup:
    """Return the newest backup. `candidate` names one of those that could be it.

    Raises NoBackupsError only if nothing shows that there ever was a backup, AmbiguousBackupsError if an operator
    must choose, and DamagedBackupError if the newest is incomplete and its stem is not in `bridged`.
    """
    listing, candidates = histories.listing, _candidates(histories)
    # Only a candidate can be chosen, so that an option which is left in place cannot restore stale data later.
    if chosen := next((backup for backup in candidates if backup.name == candidate), None):
        return chosen
    if candidate or any(candidates.values()):
        listed = "; ".join(f"{backup.name} ({note or 'the newest'})" for backup, note in candidates.items())
        problem = f"{candidate} is not a candidate for" if candidate else "it is unclear which is"
        raise AmbiguousBackupsError(
            f"{problem} the newest backup in {listing.location}. The candidates are: {listed or 'none'}"
            + stranded_hints(histories)
        )
    newest = next(iter(candidates), None)
    renamed = [backup for backup in listing.renamed if backup.stem not in bridged]
    if renamed and (newest is None or time_order(renamed[-1]) > time_order(listing.backups[-1])):
        other = f", or restore {newest} by name" if newest else ""
        raise DamagedBackupError(
            f"{renamed[-1]} is the newest backup, but it is compressed or incomplete: decompress it, or "
            f"wait for the copy to finish{other}"
        )
    if newest is not None:
        return newest
    if markers := [marker.file_name for marker in listing.uploads] + [one.file_name for one in listing.records]:
        raise DamagedBackupError(
            f"{listing.location} has no complete backup, but {markers[0]} shows that one was taken. Wait for it "
            "to arrive, or delete all files there, including hidden ones, to start without it"
        )
    raise NoBackupsError(describe_empty(listing))


def searched_histories(histories: Histories, candidate: str) -> list[History]:
    """Return the history of the backup `candidate`, or all. Without any, raises the errors of `select_newest`."""
    if not histories.entries:
        select_newest(histories)
    return [histories.history_of(candidate)] if candidate else list(histories.by_name.values())


def optional_encrypted(histories: Histories) -> set[str]:
    """Return the names of the encrypted backups that were taken during a plain chain which has their writes."""
    plain = [chain for chain in histories.chains if chain.base and not chain.base.backup.is_encrypted]
    bases = {chain.stem for chain in histories.chains}
    return {
        backup.name
        for backup, record in histories.entries
        if backup.is_encrypted and backup.stem not in bases
        for chain in plain
        if chain.is_in(record.history)
        and chain.start <= record.revision <= chain.last
        and backup.taken_at <= chain.until + _IDLE_CHAIN_SECONDS
    }


def _candidates(histories: Histories) -> dict[Backup, str]:
    """Return the backups that could be the newest, each with the reason why it is not chosen automatically."""
    listing, candidates = histories.listing, {}
    for history in histories.current:
        is_doubtful = len(histories.current) > 1 or history.tip.record.health is SourceHealth.CORRUPT
        candidates[history.tip.backup] = describe_end(history) if is_doubtful else ""
        latest = history.entries[-1]
        if latest.record.health is SourceHealth.CORRUPT and not histories.is_excused(latest):
            candidates[latest.backup] = describe(latest)
    # Release 0.2.0 confirmed an upload by deleting its marker, which a replica of the bucket does not receive.
    recorded = {record.stem for record in listing.records}
    later = [
        backup
        for backup in listing.unconfirmed
        if listing.has_declared_size(backup)
        and (not listing.backups or (backup.stem not in recorded and backup.taken_at > listing.backups[-1].taken_at))
    ]
    if len(later) > bool(listing.backups):
        candidates[later[-1]] = "its upload is not confirmed"
    return candidates
