"""Decides: what etcd's records come to in our store: the record itself, its place in the history of its key, and the
head row of the key, as long as nothing newer comes.
"""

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

#: In place of a record's number: the key was deleted.
_DELETED: Final = -1


class RecordRows:
    """Of a run of records, read leaf by leaf from the file `data`. Their own rows are in order as they come. The others
    are kept, to be put in order once all are known: some 300 bytes for a record, whatever its size."""

    def __init__(self, data: Data) -> None:
        self._data = data
        self._history: list[bytes] = []
        #: Those among them that are of deletions.
        self._deletions: set[bytes] = set()
        #: By number: where each record begins and ends in the file. By key: the number of its newest record.
        self._begins, self._ends = array("Q"), array("Q")
        self._heads: dict[bytes, int] = {}
        #: Of large records, by number.
        self._names: dict[int, bytes] = {}
        self.record_count = 0
        #: As `rows.State` has it.
        self.record_bytes = 0
        #: The main revision of the last record.
        self.newest = 0
        self.has_leases = False

    def take(self, location: LeafLocation) -> Iterator[Row]:
        """The rows of the records in this leaf of bucket `key`. Raises `StorageError` for one that etcd could not have
        written."""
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
                continue  # it marks where `--bump-revision` of an earlier restore has led: nothing can be read of it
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
        """The history rows, in order."""
        self._history.sort()
        deletions = self._deletions
        for row in self._history:
            yield row, rows.TOMBSTONE_MARK if row in deletions else b""

    def heads(self) -> Iterator[Row]:
        """The head rows of the keys that are there, in order."""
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
        """The head rows of keys that were deleted: the store may have some from before."""
        return [rows.HEAD + key for key, number in self._heads.items() if number == _DELETED]


def _revision_mismatch(name: bytes, record: bytes) -> StorageError:
    main, recorded = revision_of(name)[0], keyvalue.fields(record).mod_revision
    return StorageError(f"bucket key: the record at revision {main} has mod_revision {recorded}")
