"""The file `member/progress.json`: how far the other members' logs have got, and what this member has promised them.

Other members act on its contents, so it has a checksum and names the data directory that wrote it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import field, replace
from pathlib import Path
from typing import Final

from dualmode.errors import StorageError
from dualmode.member.replica.data_dir_record import has_valid_checksum, with_checksum
from dualmode.member.unattended.reports import Forcing, Pair, Report
from dualmode.raft import RawNode
from dualmode.runtime import log
from dualmode.runtime.directories import sync_directory, write_durably
from dualmode.runtime.frozen import frozen
from dualmode.storage.failures import classify

NAME: Final = "progress.json"

_log = log.get("member")


@frozen
class Progress:
    """The contents of the file. `Report` describes the fields."""

    reached: Mapping[int, int] = field(default_factory=dict)
    pair: Pair | None = None
    forcing: Forcing | None = None


def with_acknowledged(reached: Mapping[int, int], node: RawNode) -> dict[int, int]:
    """Return `reached`, advanced by what the followers of `node` have acknowledged if it is the leader."""
    advanced = dict(reached)
    for member_id, progress in node.status().progress.items():
        if member_id != node.id:
            # Only committed entries count, because a later leader may make a follower drop the others.
            advanced[member_id] = max(min(progress.match, node.committed), reached.get(member_id, 0))
    return advanced


def merge_progress(own: Report, peers: Iterable[Report]) -> dict[int, int]:
    """Return `own.reached`, advanced by the applied indexes of `peers`, without removed members."""
    reached = dict(own.reached)
    for report in filter(own.knows_data_dir_of, peers):
        reached[report.member_id] = max(reached.get(report.member_id, 0), report.applied_index)
    return {one: index for one, index in reached.items() if one not in own.removed}


def read_progress(member_dir: Path, owner: str) -> Progress:
    """Return the record of `owner`, a `Report.data_identity`. Any other is ignored, which only weakens a witness."""
    try:
        fields = json.loads((member_dir / NAME).read_bytes())
        if "owner" not in fields:  # An earlier release wrote it, and it cannot be verified.
            return Progress()
        if not has_valid_checksum(fields) or fields["owner"] != owner:
            raise ValueError("it is damaged, or belongs to another data directory")
        reached = {int(member_id, 16): int(index) for member_id, index in fields["reached"].items()}
        return Progress(reached, Pair.from_json(fields["pair"]), Forcing.from_json(fields["forcing"]))
    except FileNotFoundError:
        return Progress()
    except (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        _log.warning("ignoring an unreadable file", path=str(member_dir / NAME), error=str(error))
        return Progress()


def drop_pair(member_dir: Path, owner: str) -> None:
    """Remove the pair from the record of `owner`, if it has one."""
    progress = read_progress(member_dir, owner)
    if progress.pair is not None:
        write_progress(member_dir, owner, replace(progress, pair=None))


def replace_progress(member_dir: Path, owner: str, progress: Progress) -> None:
    """Replace the record atomically and durably. Raises `StorageError`."""
    fields = {
        "reached": {f"{member_id:x}": index for member_id, index in sorted(progress.reached.items())},
        "owner": owner,
        "pair": progress.pair and progress.pair.to_json(),
        "forcing": progress.forcing and progress.forcing.to_json(),
    }
    try:
        write_durably(member_dir / NAME, with_checksum(fields))
    except OSError as error:
        raise classify("write", member_dir / NAME, error) from error


def write_progress(member_dir: Path, owner: str, progress: Progress) -> bool:
    """Replace the record, and return whether no previous pair remains. A failure, usually a full disk, is logged.

    A record that cannot be replaced is deleted, because an outdated pair would vouch for too much after a restart.
    One with a forcing and no pair is kept.
    """
    try:
        replace_progress(member_dir, owner, progress)
    except StorageError as error:
        _log.warning("cannot save the progress of the other members; retrying at the next change", error=str(error))
        saved = read_progress(member_dir, owner)
        if saved.forcing and not saved.pair:
            return True
        try:
            (member_dir / NAME).unlink(missing_ok=True)
            sync_directory(member_dir)
        except OSError:
            return False
    return True
