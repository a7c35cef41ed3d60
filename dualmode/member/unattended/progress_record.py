"""The file `member/progress.json`, which records how far the logs of the other members are known to have got."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from dualmode.member.unattended.reports import Report
from dualmode.raft import RawNode
from dualmode.runtime import log
from dualmode.runtime.directories import write_durably

NAME: Final = "progress.json"

_log = log.get("member")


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
    for report in peers:
        reached[report.member_id] = max(reached.get(report.member_id, 0), report.applied_index)
    return {one: index for one, index in reached.items() if one not in own.removed}


def read_progress(member_dir: Path) -> dict[int, int]:
    """Return the recorded indexes by member ID. The other members know them too, so a damaged file is ignored."""
    try:
        fields = json.loads((member_dir / NAME).read_bytes())
        return {int(member_id, 16): int(index) for member_id, index in fields["reached"].items()}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        _log.warning("ignoring an unreadable file", path=str(member_dir / NAME), error=str(error))
        return {}


def write_progress(member_dir: Path, reached: Mapping[int, int]) -> None:
    """Replace the record. A failure, usually a full disk, is logged."""
    fields = {"reached": {f"{member_id:x}": index for member_id, index in sorted(reached.items())}}
    try:
        write_durably(member_dir / NAME, json.dumps(fields) + "\n")
    except OSError as error:
        _log.warning("cannot save the progress of the other members; retrying later", error=str(error))
