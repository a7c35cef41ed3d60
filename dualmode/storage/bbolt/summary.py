"""Decides: what `snapshot status` tells of a file: a hash of everything in it, the newest revision, counts and sizes.

The hash is etcd's: CRC-32C over the name of every bucket, then its keys and values in order. etcd 3.5 counts the items
of all buckets as keys, 3.7 the keys that are there.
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
#: The keys of puts, one behind the other.
_PUTS: Final = re.compile(rb"(?s:[\0-\x7f].{7}_[\0-\x7f].{7})+")
_PROGRESS_ITEMS: Final = 4096


class Summary(NamedTuple):
    """One file."""

    hash: int
    revision: int
    #: Items of all buckets.
    total_keys: int
    total_bytes: int
    #: Keys that are there, if they were counted.
    live_keys: int = 0
    #: Of the storage; empty before etcd 3.6.
    version: str = ""


def summarise(
    file: BboltFile, progress: Callable[[int], None] = lambda items: None, counts_live_keys: bool = False
) -> Summary:
    """Reads the whole file. Raises `StorageError`. `told` hears now and then how many items were read. It remembers
    all keys that are there, if it is to count them."""
    crc = revision = count = 0
    alive: set[bytes] = set()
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
                        (alive.discard if revision_of(key)[2] else alive.add)(keyvalue.key_of(record))
            elif name == b"meta" and b"storageVersion" in leaf.keys:
                version = leaf.values()[leaf.keys.index(b"storageVersion")]
    size = file.meta.high_water * file.meta.page_size
    return Summary(crc, revision, count, size, len(alive), version.decode(errors="replace"))


def newest_revision(keys: list[bytes]) -> int:
    """The main revision of the last of these keys of bucket `key`, which come in order. Raises `StorageError` for one
    that is none."""
    if not are_puts(keys):
        for key in keys:
            revision_of(key)
    return revision_of(keys[-1])[0]


def are_puts(keys: list[bytes]) -> bool:
    """Whether all of them are revisions of puts: with one look, since there may be millions."""
    return set(map(len, keys)) == {_REVISION_BYTES} and _PUTS.fullmatch(b"".join(keys)) is not None


def revision_of(key: bytes) -> tuple[int, int, bool]:
    """(main, sub, is deletion) of a key of bucket `key`. Raises `StorageError` for one that is none."""
    is_deletion = len(key) == _REVISION_BYTES + 1
    if key[8:9] != b"_" or not (len(key) == _REVISION_BYTES or (is_deletion and key[17:] == rows.TOMBSTONE_MARK)):
        raise StorageError(f"bucket key: {key.hex()} is not a valid revision")
    main, sub = int.from_bytes(key[:8], "big"), int.from_bytes(key[9:17], "big")
    if main >> 63 or sub >> 63:
        raise StorageError(f"bucket key: {key.hex()} is not a valid revision")
    return main, sub, is_deletion
