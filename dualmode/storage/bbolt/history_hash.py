"""Decides: the hash of the history in a file, equal to what HashKV says of the member that the file is from.

`storage.mvcc.hashing` computes it on a store, and says what counts.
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
    """Of one file."""

    hash: int
    revision: int
    compact_revision: int  #: -1: never compacted


def hash_history(
    file: BboltFile, revision: int = 0, progress: Callable[[int], None] = lambda records: None
) -> HistoryHash:
    """Of everything up to `revision` (0: the newest). Raises `StorageError`. `told` hears of its progress."""
    compacted = _compacted(dict(file.items(b"meta")))
    #: Key -> the name of its newest record at that revision, if it is there then.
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
    """A compaction that was begun is finished when the member starts."""
    found = [meta[name] for name in (b"finishedCompactRev", b"scheduledCompactRev") if name in meta]
    return max((revision_of(name)[0] for name in found), default=-1)
