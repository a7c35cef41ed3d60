"""Does: what a data dir fills_cache of itself and of the other members' data dirs: `member/identity.json`.

Not in the store, which a snapshot from the leader replaces, and whose rows are the same on every member.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from dualmode.datadir import write_durably
from dualmode.peer.data_dir_identity import REPLACE, DataDir
from dualmode.storage.failures import classify, corruption

NAME: Final = "identity.json"
_ID_BYTES: Final = 8


@dataclass(frozen=True, slots=True)
class DataDirRecord:
    """`peers`: the ids of the other members' data dirs, by member. `forced_new_cluster`: the last start had that flag,
    so it has done what it was for. `is_fresh`: restored, and never started."""

    own: DataDir
    peers: Mapping[int, str] = field(default_factory=dict)
    forced_new_cluster: bool = False
    is_fresh: bool = False


def new_record(begun_at: int | None, is_fresh: bool = False) -> DataDirRecord:
    """Of a data dir that is being made: see `DataDir`."""
    return DataDirRecord(DataDir(secrets.token_hex(_ID_BYTES), begun_at), is_fresh=is_fresh)


def read_record(member_dir: Path) -> DataDirRecord | None:
    """None of a data dir that has none yet. Raises `StorageError`."""
    path = member_dir / NAME
    try:
        fields: dict[str, Any] = json.loads(path.read_bytes())
        return DataDirRecord(
            DataDir(str(fields["id"]), fields["begunAt"]),
            {int(member_id, 16): str(one) for member_id, one in fields["peers"].items()},
            bool(fields["forcedNewCluster"]),
            bool(fields["isFresh"]),
        )
    except FileNotFoundError:
        return None
    except OSError as error:
        raise classify("read", path, error) from error
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        remedy = f"restore the file from a copy, or {REPLACE}; the only member of a cluster can simply delete the file"
        raise corruption(path, "the file is not a valid record", remedy) from None


def write_record(member_dir: Path, record: DataDirRecord) -> None:
    """Durable when this returns. Raises `StorageError`."""
    fields = {
        "id": record.own.id,
        "begunAt": record.own.begun_at,
        "peers": {f"{member_id:x}": one for member_id, one in sorted(record.peers.items())},
        "forcedNewCluster": record.forced_new_cluster,
        "isFresh": record.is_fresh,
    }
    try:
        write_durably(member_dir / NAME, json.dumps(fields) + "\n")
    except OSError as error:
        raise classify("write", member_dir / NAME, error) from error
