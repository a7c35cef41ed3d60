"""Convert etcd's records into the store's rows: revision rows, history rows, and a head row for each live key."""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from typing import Final

from dualmode import limits
from dualmode.errors import StorageError
from dualmode.runtime.varints import varint
from dualmode.storage.bbolt.leaf_reader import Data, LeafLocation, read_leaf
from dualmode.storage.bbolt.summary import are_puts, revision_of
from dualmode.storage.mvcc import keyvalue, large_records, rows

Row = tuple[bytes, bytes]

#: Used instead of a record number for a key that was deleted.
_DELETED: Final = -1


class RecordRows:
    """The rows for one run of records, read leaf by leaf from the file `data`.

    Revision rows are already sorted. The other rows are collected and sorted at the end, which takes about 300 bytes of
    memory per record, regardless of its size.
    """

    def __init__(self, data: Data) -> None:
        self._data = data
        self._history: list[bytes] = []
        #: The history rows that are tombstones.
        self._deletions: set[bytes] = set()
        #: The file offsets of each record by record number, and the number of each key's latest record.
        self._begins, self._ends = array("Q"), array("Q")
        self._heads: dict[bytes, int] = {}
        #: The bucket keys of large records, by record number.
        self._names: dict[int, bytes] = {}
        self.record_count = 0
        #: Counted like `rows.State.record_bytes`.
        self.record_bytes = 0
        #: The main revision of the last record.
        self.newest = 0
        self.has_leases = False

    def take(self, location: LeafLocation) -> Iterator[Row]:
        """Add a leaf of the bucket `key` and return its revision rows.

        Raises `StorageError` for a record that etcd could not have written.
        """
        leaf = read_leaf(self._data, location)
        names, records = leaf.keys, leaf.values()
        begins, ends = leaf.value_offsets()
        self._begins.extend(begins)
        self._ends.extend(ends)
        self._add(names, records)
        self.record_bytes += sum(map(len, names)) + sum(map(len, records)) + rows.RECORD_OVERHEAD_BYTES * len(names)
        self.newest = revision_of(names[-1])[0]
        return zip([rows.REVISION + name for name in names], records, strict=True)

    def _add(self, names: list[bytes], records: list[bytes]) -> None:
        has_puts_only = are_puts(names)
        history, heads = self._history, self._heads
        main = revision = b""
        for number, (name, record) in enumerate(zip(names, records, strict=True), self.record_count):
            is_deletion = not has_puts_only and revision_of(name)[2]
            key, recorded_revision, lease = keyvalue.key_revision_and_lease(record)
            row = rows.history_row_of(key, name)
            history.append(row)
            if is_deletion:
                self._deletions.add(row)
                heads[key] = _DELETED
                continue
            if not key:
                continue  # The marker of an earlier restore with --bump-revision, which has no readable key.
            if name[:8] != main:
                main = name[:8]
                revision = varint(int.from_bytes(main, "big"))
            if recorded_revision != revision:
                raise _revision_mismatch(name, record)
            heads[key] = number
            if len(record) >= limits.STORE_ONCE_BYTES:
                self._names[number] = name
            if lease:
                self.has_leases = True
        self.record_count += len(names)

    def history(self) -> Iterator[Row]:
        """Yield the history rows in order."""
        self._history.sort()
        deletions = self._deletions
        for row in self._history:
            yield row, rows.TOMBSTONE_MARK if row in deletions else b""

    def heads(self) -> Iterator[Row]:
        """Yield the head rows of the live keys in order."""
        data, heads, begins, ends = self._data, self._heads, self._begins, self._ends
        for key in sorted(heads):
            number = heads[key]
            if number == _DELETED:
                continue
            head = data[begins[number] : ends[number]]
            if number in self._names:
                main, sub, _ = revision_of(self._names[number])
                head = large_records.head_of(head, main, sub, key)
            yield rows.HEAD + key, head

    def gone(self) -> list[bytes]:
        """Return the head row keys of the deleted keys, which an earlier run may have written."""
        return [rows.HEAD + key for key, number in self._heads.items() if number == _DELETED]


def _revision_mismatch(name: bytes, record: bytes) -> StorageError:
    main, recorded = revision_of(name)[0], keyvalue.fields(record).mod_revision
    return StorageError(f"bucket key: the record at revision {main} has mod_revision {recorded}")
