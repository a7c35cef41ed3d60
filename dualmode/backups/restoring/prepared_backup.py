"""Turn a past state into an ordinary backup, from which every kind of restore then continues.

The choice is a backup rather than a member's setting, because a setting that was left in place would also rewind a
later recovery.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from dualmode.backups.catalogue import publish, write_marker
from dualmode.backups.format.encryption import encrypt
from dualmode.backups.format.folded_snapshots import KeyCounts
from dualmode.backups.format.lineage import Lineage, read_lineage
from dualmode.backups.format.names import backup_name
from dualmode.backups.format.verification import verify_snapshot
from dualmode.backups.locations.directory import Directory
from dualmode.backups.locations.scratch import private_scratch, scratch_in
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.placement import place_above_all
from dualmode.backups.planning.revisions import known_revisions, new_revision
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past


class Prepared(NamedTuple):
    """A backup that has been prepared."""

    name: str
    revision: int
    keys: KeyCounts


def prepare(
    past: Past,
    state: PastState,
    recipients: Sequence[Any],
    now: float,
    output: Path | None = None,
    locations: Sequence[Histories] = (),
) -> Prepared:
    """Store `state` at a new revision, as the file `output` or as the newest backup of a location.

    That is the first of `locations`, by default the state's own. The revision passes those in all of them.
    Nothing is deleted. Raises StorageError, OSError and the errors of `Past`.
    """
    histories = locations[0] if locations else past.histories
    location = histories.listing.location
    revision = new_revision((known for one in {past.histories, *locations} for known in known_revisions(one)), now)
    directory = output.parent if output else location.path
    with _written(past, state, revision, recipients, directory) as (file, keys, lineage):
        if output:
            Directory(output.parent).store(file, output.name, past.progress)
            return Prepared(output.name, revision, keys)
        name = backup_name(histories.timestamp(now), revision, bool(recipients))
        # The markers count only once the backup is there, so an interruption changes nothing.
        for marker in (*histories.missing_records(), *place_above_all(histories, name, lineage)):
            write_marker(location, marker)
        publish(location, file, name, past.progress)
    return Prepared(name, revision, keys)


@contextmanager
def _written(
    past: Past, state: PastState, revision: int, recipients: Sequence[Any], directory: Path | None
) -> Iterator[tuple[Path, KeyCounts, Lineage]]:
    with scratch_in(directory) as beside, private_scratch() as private:
        # If backups are encrypted, plaintext must never be written to their directory, even temporarily.
        file = Path(private if recipients else beside, "snapshot")
        keys = past.write(state, revision, file)
        verify_snapshot(file, past.progress)
        lineage = read_lineage(file, (), past.progress)
        if recipients:
            encrypt(file, encrypted := Path(beside, "encrypted"), recipients)
            file = encrypted
        yield file, keys, lineage
