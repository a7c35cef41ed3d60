"""The file `member/epoch.json`. Earlier releases leave it alone, whereas they rewrite `identity.json`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from dualmode.member.directory import record_files
from dualmode.peer.epoch import Epoch, ancestry

NAME: Final = "epoch.json"


def read_epoch(member_dir: Path, data_dir_id: str) -> Epoch | None:
    """Return the epoch of the data directory with this ID, or with any ID if that is empty.

    An unattended member has a second copy in `progress.json`, which is also where release 0.3.0 records a forcing.
    """
    copies = _read(member_dir / NAME, "epoch", data_dir_id), _read(member_dir / "progress.json", "forcing", data_dir_id)
    return max(copies, key=lambda epoch: len(ancestry(epoch)))


def _read(path: Path, field: str, data_dir_id: str) -> Epoch | None:
    with record_files.ignored_if_unreadable(path):
        fields = json.loads(path.read_bytes())
        if field in fields:
            record_files.verify(fields)
            if not fields["owner"].endswith(data_dir_id):
                raise ValueError("it belongs to another data directory")
            return Epoch.from_json(fields[field])
    return None


def write_epoch(member_dir: Path, data_dir_id: str, epoch: Epoch | None) -> None:
    """Replace the record atomically and durably. Raises `StorageError`."""
    record_files.write(member_dir / NAME, {"owner": data_dir_id, "epoch": epoch and epoch.to_json()})
