"""What a restore's preview needs to know about a state: its identity, its size and its overlap with the leased keys."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

import google_crc32c

from dualmode.api import dualmodepb
from dualmode.backups.format.folded_snapshots import Row, is_named_after_lease, revision_in
from dualmode.runtime.lazy_imports import lazily
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc.keyvalue import key_of, lease_of

if TYPE_CHECKING:
    import cramjam
else:
    cramjam = lazily("cramjam")

#: RocksDB compresses blocks of this size, with LZ4.
_BLOCK_BYTES: Final = 4096
#: What a key's rows need besides its record and its name, in SQLite and in RocksDB.
_ROW_BYTES: Final = 70
_COMPRESSED_ROW_BYTES: Final = 30
#: While an engine merges files, it holds up to half of the store twice, but no more than this.
_MERGE_BYTES: Final = 128 << 20
#: A carried key has its record, its head row, and until the switch the record that it has displaced.
_CARRIED_COPIES: Final = 3


class StateSurvey:
    """The totals of a state's rows, which are complete once the iterator from `watch` has ended."""

    def __init__(self, leased: Iterable[dualmodepb.LeasedKey] = ()) -> None:
        """`leased` are the keys of the running leases that the restore is to keep."""
        self._live = {one.key: (one.mod_revision, one.record_bytes) for one in leased}
        #: The CRC of all records, which does not depend on the IDs that their leases get.
        self.checksum = 0
        #: The live keys that stay, and those of them that the state lacks or has in another version.
        self.kept_keys = self.differing_keys = len(self._live)
        #: The state's leased keys that live ones replace, and the live keys that the state has without a lease.
        self.displaced_keys = self.overwritten_keys = 0
        self._kept_bytes = sum(size_bytes for _, size_bytes in self._live.values())
        self._displaced_bytes = 0
        self._keys = self._key_bytes = self._plain_bytes = self._compressed_bytes = 0

    def watch(self, rows: Iterator[Row]) -> Iterator[Row]:
        """Yield the same rows, and count them."""
        block: list[bytes] = []
        block_bytes = 0
        for row in rows:
            kv = row[1]
            key = key_of(kv)
            self._key_bytes += len(key)
            if key in self._live:
                self._compare(row, *self._live[key])
            block.append(kv)
            block_bytes += len(kv)
            if block_bytes >= _BLOCK_BYTES:
                self._add(block)
                block, block_bytes = [], 0
            yield row
        if block:
            self._add(block)

    def _compare(self, row: Row, mod_revision: int, size_bytes: int) -> None:
        if lease_of(row[1]):
            if not is_named_after_lease(row[1]):  # A rewind leaves those out.
                self.displaced_keys += 1
                self._displaced_bytes += len(row[1])
            self.differing_keys -= (mod_revision, size_bytes) == (revision_in(row[0]), len(row[1]))
        else:
            self.overwritten_keys += 1
            self.kept_keys -= 1
            self.differing_keys -= 1
            self._kept_bytes -= size_bytes

    def _add(self, block: list[bytes]) -> None:
        data = b"".join(block)
        # A small record is stored twice: by its revision, and as its key's head row.
        stored_bytes = len(data) + sum(len(kv) for kv in block if len(kv) < LARGE_RECORD_BYTES)
        self.checksum = google_crc32c.extend(self.checksum, data)
        self._keys += len(block)
        self._plain_bytes += stored_bytes
        self._compressed_bytes += stored_bytes * len(cramjam.lz4.compress_block(data)) // len(data)

    @property
    def added_bytes(self) -> int:
        """By how much the live keys raise the size of the records."""
        return self._kept_bytes - self._displaced_bytes

    def store_bytes(self, *, is_compressed: bool) -> int:
        """Return about the most space that the state's store takes on a member before the switch."""
        record_bytes = self._compressed_bytes if is_compressed else self._plain_bytes
        carried_bytes = _CARRIED_COPIES * self._kept_bytes * (record_bytes or 1) // (self._plain_bytes or 1)
        row_bytes = _COMPRESSED_ROW_BYTES if is_compressed else _ROW_BYTES
        # RocksDB stores only the end of a name that begins like the one before it.
        name_bytes = self._key_bytes // 2 if is_compressed else 2 * self._key_bytes
        size_bytes = record_bytes + carried_bytes + name_bytes + (self._keys + 2 * self.kept_keys) * row_bytes
        return size_bytes + min(size_bytes // 2, _MERGE_BYTES)
