"""Compute what `snapshot status` and `hashkv` print for a snapshot file.

The status has the latest revision, counts, sizes and etcd's hash of the whole file: CRC-32C over each bucket's name,
keys and values in order. etcd 3.5 reports the items of all buckets as keys, and etcd 3.7 reports the live keys.

HashKV has the same result as on the member that produced the file. `storage.mvcc.hashing` computes it for a store and
describes which records count.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from google_crc32c import extend as extend_crc

from dualmode.errors import StorageError
from dualmode.storage.bbolt.leaf_reader import read_leaf
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.mvcc import keyvalue, rows

_REVISION_BYTES: Final = 17
#: Matches the concatenated bucket keys of puts.
_PUTS: Final = re.compile(rb"(?s:[\0-\x7f].{7}_[\0-\x7f].{7})+")
_PROGRESS_ITEMS: Final = 4096
_BUCKET: Final = b"key"


class Summary(NamedTuple):
    """The status of a snapshot file."""

    hash: int
    revision: int
    #: Items of all buckets.
    total_keys: int
    total_bytes: int
    #: Live keys, if they were counted.
    live_keys: int = 0
    #: The storage version; empty before etcd 3.6.
    version: str = ""


def summarise(
    file: BboltFile, progress: Callable[[int], None] = lambda items: None, counts_live_keys: bool = False
) -> Summary:
    """Read the whole file and return its status. Raises `StorageError`.

    `progress` is called periodically with the number of items read. Counting live keys holds all of them in memory.
    """
    crc = revision = count = 0
    live: set[bytes] = set()
    version = b""
    for name in file.buckets():
        crc = extend_crc(crc, name)
        for location in file.leaf_locations(name):
            leaf = read_leaf(file.data, location)
            if any(leaf.flags):
                for key, value in leaf.items():
                    crc = extend_crc(extend_crc(crc, key), value)
            else:
                crc = extend_crc(crc, leaf.content)
            if count // _PROGRESS_ITEMS != (count := count + leaf.flags.count(0)) // _PROGRESS_ITEMS:
                progress(count)
            if name == b"key":
                revision = max(revision, newest_revision(leaf.keys))
                if counts_live_keys:
                    for key, record in leaf.items():
                        (live.discard if revision_of(key)[2] else live.add)(_key_of(record))
            elif name == b"meta" and b"storageVersion" in leaf.keys:
                version = leaf.values()[leaf.keys.index(b"storageVersion")]
    size = file.meta.high_water * file.meta.page_size
    return Summary(crc, revision, count, size, len(live), version.decode(errors="replace"))


def _key_of(record: bytes) -> bytes:
    """Return the key of a record that has not been validated. Raises `StorageError`."""
    try:
        return keyvalue.key_of(record)
    except IndexError:
        raise StorageError("bucket key: a record has a truncated or invalid key length") from None


def newest_revision(keys: list[bytes]) -> int:
    """Return the main revision of the last of the sorted `keys` of the bucket `key`.

    Raises `StorageError` if any of them is not a revision.
    """
    if not are_puts(keys):
        for key in keys:
            revision_of(key)
    return revision_of(keys[-1])[0]


def are_puts(keys: list[bytes]) -> bool:
    """Return whether all `keys` are revisions of puts. One regular expression match is faster than a loop."""
    return set(map(len, keys)) == {_REVISION_BYTES} and _PUTS.fullmatch(b"".join(keys)) is not None


def revision_of(key: bytes) -> tuple[int, int, bool]:
    """Parse a key of the bucket `key` into (main, sub, is tombstone). Raises `StorageError` if it is invalid."""
    is_deletion = len(key) == _REVISION_BYTES + 1
    if key[8:9] != b"_" or not (len(key) == _REVISION_BYTES or (is_deletion and key[17:] == rows.TOMBSTONE_MARK)):
        raise StorageError(f"bucket key: {key.hex()} is not a valid revision")
    main, sub = int.from_bytes(key[:8], "big"), int.from_bytes(key[9:17], "big")
    if main >> 63 or sub >> 63:
        raise StorageError(f"bucket key: {key.hex()} is not a valid revision")
    return main, sub, is_deletion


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
    live: dict[bytes, bytes] = {}
    newest = max(1, compacted)
    for count, (name, record) in enumerate(file.items(_BUCKET)):
        main, _, is_deletion = revision_of(name)
        newest = max(newest, main)
        if revision and main > revision:
            continue
        if is_deletion:
            live.pop(_key_of(record), None)
        else:
            live[_key_of(record)] = name
        if not count % _PROGRESS_ITEMS:
            progress(count)
    if revision and revision < compacted:
        raise StorageError("mvcc: required revision has been compacted")
    if revision > newest:
        raise StorageError("mvcc: required revision is a future revision")
    revision = revision or newest
    kept = set(live.values())
    crc: int = extend_crc(0, _BUCKET)
    for name, record in file.items(_BUCKET):
        main, _, is_deletion = revision_of(name)
        is_skipped = main <= compacted and kept and name not in kept
        if main <= revision and not is_skipped and not (is_deletion and main == compacted):
            crc = extend_crc(extend_crc(crc, name), record)
    return HistoryHash(crc, revision, compacted)


def _compacted(meta: dict[bytes, bytes]) -> int:
    """Return the compacted revision. A scheduled compaction counts, because a member completes it at start-up."""
    found = [meta[name] for name in (b"finishedCompactRev", b"scheduledCompactRev") if name in meta]
    return max((revision_of(name)[0] for name in found), default=-1)
