"""Compute HashKV from a snapshot file, with the same result as on the member that produced it.

`storage.mvcc.hashing` does the same for a store and describes which records count.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from google_crc32c import extend as extend_crc

from dualmode.errors import StorageError
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.summary import revision_of
from dualmode.storage.mvcc import keyvalue

_BUCKET: Final = b"key"
_PROGRESS_RECORDS: Final = 4096


class HistoryHash(NamedTuple):
    """The HashKV result for a snapshot file."""

    hash: int
    revision: int
    compact_revision: int  # -1 if the store was never compacted.


def hash_history(
    file: BboltFile, revision: int = 0, progress: Callable[[int], None] = lambda records: None
) -> HistoryHash:
    """Hash the history up to `revision`, or all of it if that is 0. Raises `StorageError`.

    `progress` is called periodically with the number of records read.
    """
    compacted = _compacted(dict(file.items(b"meta")))
    #: For each key that exists at `revision`, the bucket key of its latest record.
    alive: dict[bytes, bytes] = {}
    newest = max(1, compacted)
    for count, (name, record) in enumerate(file.items(_BUCKET)):
        main, _, is_deletion = revision_of(name)
        newest = max(newest, main)
        if revision and main > revision:
            continue
        if is_deletion:
            alive.pop(keyvalue.key_of(record), None)
        else:
            alive[keyvalue.key_of(record)] = name
        if not count % _PROGRESS_RECORDS:
            progress(count)
    if revision and revision < compacted:
        raise StorageError("mvcc: required revision has been compacted")
    if revision > newest:
        raise StorageError("mvcc: required revision is a future revision")
    revision = revision or newest
    kept = set(alive.values())
    crc: int = extend_crc(0, _BUCKET)
    for name, record in file.items(_BUCKET):
        main, _, is_deletion = revision_of(name)
        is_left_out = main <= compacted and kept and name not in kept
        if main <= revision and not is_left_out and not (is_deletion and main == compacted):
            crc = extend_crc(extend_crc(crc, name), record)
    return HistoryHash(crc, revision, compacted)


def _compacted(meta: dict[bytes, bytes]) -> int:
    """Return the compacted revision. A scheduled compaction counts, because a member completes it at start-up."""
    found = [meta[name] for name in (b"finishedCompactRev", b"scheduledCompactRev") if name in meta]
    return max((revision_of(name)[0] for name in found), default=-1)
