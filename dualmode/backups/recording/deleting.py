"""Delete the chains and backups that pruning has chosen: after a backup, or to make space for one."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from dualmode.backups.catalogue import read_histories, tidy
from dualmode.backups.errors import DamagedBackupError, DiskFullError, LocationError
from dualmode.backups.format.verification import check_not_truncated, verify_backup
from dualmode.backups.locations.interface import Location
from dualmode.backups.planning.chains import Chain
from dualmode.backups.planning.pruning import Deletions, deletions
from dualmode.backups.planning.retention import KeepRule

#: The most objects that S3 deletes with one request.
_BATCH_FILES: Final = 1000


def _batches(chain: Chain) -> Iterator[list[str]]:
    """Yield the files of `chain` from its end, so that an interruption between batches leaves no gap.

    The last file goes alone: if the bucket still locks it, the chain stays whole.
    """
    last, *earlier = (segment.path for segment in reversed(chain.segments))
    yield [last]
    for start in range(0, len(earlier), _BATCH_FILES):
        yield earlier[start : start + _BATCH_FILES]


def delete_expired(location: Location, expired: Deletions, now: float, is_hurried: Callable[[], bool]) -> str:
    """Delete `expired`, and return an error message or "". Once `is_hurried`, further chains are left for later."""
    error_text, remaining, pruned = "", list(expired.chains), set()
    try:
        while remaining:
            for batch in _batches(remaining[0]):
                location.delete_all(batch)
            del remaining[0]
            if is_hurried():
                break
    except LocationError as error:
        error_text = str(error)
    needed = {chain.segments[0].stem for chain in remaining}
    try:
        for backup in expired.backups:
            if backup.stem not in needed:
                location.delete(backup.name)
                pruned.add(backup.stem)
    except LocationError as error:
        error_text = str(error)
    tidy(location, now, pruned)
    return error_text


def make_space(
    location: Location, shortage: DiskFullError, keep: KeepRule, keep_changes_seconds: float, now: float
) -> bool:
    """Prune without a new backup if that ends `shortage`, and return whether it did. Raises LocationError.

    Otherwise nothing is deleted, so that a job which cannot take backups does not age out the remaining ones.

    The evidence is that of any pruning, with the newest stored backup in the place of a new one. It is verified
    again. If it is encrypted, only its size can be, so damage since it was stored could go unnoticed.
    """
    if location.path is None or location.path.stat().st_dev != shortage.device:
        return False
    histories = read_histories(location)
    if len(histories.current) != 1:
        return False
    newest = histories.current[0].tip.backup
    expired = deletions(histories, newest.name, keep, keep_changes_seconds, now)
    freed_bytes = sum(backup.size_bytes for backup in expired.backups)
    for chain in expired.chains:
        freed_bytes += sum(location.size_of(segment.path) or 0 for segment in chain.segments)
    if freed_bytes < shortage.missing_bytes:
        return False
    try:
        check_not_truncated(newest)
        if not newest.is_encrypted:
            verify_backup(newest, location.path / newest.name)
    except DamagedBackupError:
        return False
    return not delete_expired(location, expired, now, lambda: False)
