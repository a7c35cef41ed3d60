"""Output of the `snapshot status` and `hashkv` commands."""

from __future__ import annotations

from typing import Final

from dualmode.ctl.output.go_strings import format_size
from dualmode.ctl.output.reply import Reply, line
from dualmode.storage.bbolt.history_hash import HistoryHash
from dualmode.storage.bbolt.summary import Summary

#: Column headings, field names and JSON names. The last of each was added in etcd 3.6.
_HEADINGS: Final = ("HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION")
_FIELDS: Final = ("Hash", "Revision", "Keys", "Size", "Version")
_JSON: Final = ("hash", "revision", "totalKey", "totalSize", "version")


def summary(found: Summary, with_new_columns: bool) -> Reply:
    """Format a snapshot's summary. `with_new_columns` includes its storage version."""
    values = (found.hash, found.revision, found.total_keys, found.total_bytes, found.version)[: 4 + with_new_columns]
    row = [f"{found.hash:x}", *map(str, values[1:3]), format_size(found.total_bytes), *values[4:]]
    return Reply(
        line(", ".join(map(str, row))),
        None,
        lambda: list(zip(_FIELDS, values, strict=False)),
        lambda: (_HEADINGS[: len(row)], [[str(cell) for cell in row]]),
        lambda: dict(zip(_JSON, values, strict=False)),
    )


def history_hash(found: HistoryHash) -> Reply:
    """Format the hash of a snapshot's key history."""
    row = [str(number) for number in found]
    return Reply(
        line(", ".join(row)),
        None,
        lambda: list(zip(("Hash", "Hash revision", "Compact revision"), found, strict=True)),
        lambda: (("HASH", "HASH REVISION", "COMPACT REVISION"), [row]),
        lambda: dict(zip(("hash", "hashRevision", "compactRevision"), found, strict=True)),
    )
