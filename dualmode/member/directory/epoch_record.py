"""The file `member/epoch.json`. Earlier releases leave it alone, whereas they rewrite `identity.json`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from dualmode.member.directory.data_dir_record import has_valid_checksum, with_checksum
from dualmode.peer.epoch import Epoch, ancestry
from dualmode.runtime import log
from dualmode.runtime.directories import write_durably
from dualmode.storage.failures import classify

NAME: Final = "epoch.json"

_log = log.get("member")


def read_epoch(member_dir: Path, data_dir_id: str) -> Epoch | None:
    """Return the epoch of the data directory with this ID, or with any ID if that is empty.

    An unattended member has a second copy in `progress.json`, which is also where release 0.3.0 records a forcing.
    """
    copies = _read(member_dir / NAME, "epoch", data_dir_id), _read(member_dir / "progress.json", "forcing", data_dir_id)
    return max(copies, key=lambda epoch: len(ancestry(epoch)))


def _read(path: Path, field: str, data_dir_id: str) -> Epoch | None:
    try:
        fields = json.loads(path.read_bytes())
        if field not in fields:
            return None
        if not has_valid_checksum(fields) or not fields["owner"].endswith(data_dir_id):
            raise ValueError("it is damaged, or belongs to another data directory")
        return Epoch.from_json(fields[field])
    except FileNotFoundError:
        return None
    except (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        _log.warning("ignoring an unreadable record of the epoch", path=str(path), error=str(error))
        return None


def write_epoch(member_dir: Path, data_dir_id: str, epoch: Epoch | None) -> None:
    """Replace the record atomically and durably. Raises `StorageError`."""
    try:
        write_durably(member_dir / NAME, with_checksum({"owner": data_dir_id, "epoch": epoch and epoch.to_json()}))
    except OSError as error:
        raise classify("write", member_dir / NAME, error) from error
