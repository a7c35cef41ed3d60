"""Convert etcd's records into a store's rows, one run of records at a time.

The store loads the runs in order. One process converts them all, because each further one would add about 80 MB of
memory.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import accumulate, chain
from typing import Final

from dualmode.errors import StorageError
from dualmode.runtime.varints import varint
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.leaf_reader import Data, LeafLocation, read_leaf
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.record_notes import NOTE, NotesFile
from dualmode.storage.bbolt.summary import are_puts, revision_of
from dualmode.storage.engines.interface import Change
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc import keyvalue, large_records, replaced_records, rows
from dualmode.storage.mvcc.digest import checksum_of

Row = tuple[bytes, bytes]

#: Used instead of a record number for a key that was deleted.
_DELETED: Final = -1

#: Records per run. Each needs about 300 bytes of memory until the run ends, and each run adds merge work.
RESTORE_RUN_RECORDS: Final = 128 * 1024
#: The head rows that are read from the file in one pass.
_HEAD_BATCH_BYTES: Final = 4 << 20
#: The rows that are written between two checks of the disk's space.
_CHECKED_BYTES: Final = 1 << 20


class RecordRows:
    """The rows for one run of records, read leaf by leaf from the file `data`.

    Revision rows are already sorted. The other rows are collected and sorted at the end, which takes about 300 bytes of
    memory per record, or 600 if it is stored by reference.
    """

    def __init__(
        self, data: Data, earlier_row: Callable[[bytes], bytes | None] | None = None, keeps_records: bool = False
    ) -> None:
        """`earlier_row` returns a row that earlier runs have written. It is only needed if they had large records.

        With `keeps_records`, the records for the head rows are kept in memory instead of being read again.
        """
        self._data = data
        self._kept = bytearray() if keeps_records else None
        self._large_key_bytes = 0
        self._earlier_row = earlier_row
        #: Whether this run or an earlier one has had a large record.
        self.has_references = earlier_row is not None
        #: The rows of `replaced_records.py`, unsorted.
        self.replaced: list[Row] = []
        self._history: list[bytes] = []
        #: The history rows that are tombstones.
        self._deletions: set[bytes] = set()
        #: Each record's offsets in the file or in `_kept`, and the number of each key's latest record.
        self._begins, self._ends = array("Q"), array("Q")
        self._heads: dict[bytes, int] = {}
        #: The head rows of large records, by record number.
        self._references: dict[int, bytes] = {}
        #: The notes of large records, by record number.
        self._notes: dict[int, bytes] = {}
        self.record_count = 0
        #: Counted like `rows.StoreState.record_bytes`.
        self.record_bytes = 0
        #: The main and sub revision of the last record.
        self.last_revision = (0, 0)

    @property
    def kept_bytes(self) -> int:
        """The size of the records that are kept in memory, and of the keys of large ones."""
        return len(self._kept or b"") + self._large_key_bytes

    def take(self, location: LeafLocation) -> Iterator[Row]:
        """Add a leaf of the bucket `key` and return its revision rows.

        Raises `StorageError` for a record that etcd could not have written.
        """
        leaf = read_leaf(self._data, location)
        names, records = leaf.keys, leaf.values()
        if self._kept is None:
            begins, ends = leaf.value_offsets()
        else:
            small = [record if len(record) < LARGE_RECORD_BYTES else b"" for record in records]
            offsets = list(accumulate(map(len, small), initial=len(self._kept)))
            begins, ends = iter(offsets[:-1]), iter(offsets[1:])
            self._kept += b"".join(small)
        self._begins.extend(begins)
        self._ends.extend(ends)
        self._add(names, records)
        self.record_bytes += sum(map(len, names)) + sum(map(len, records)) + rows.RECORD_OVERHEAD_BYTES * len(names)
        self.last_revision = revision_of(names[-1])[:2]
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
            if self.has_references:
                self._note_replaced(key, name, record)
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
            if len(record) >= LARGE_RECORD_BYTES:
                self.has_references = True
                self._large_key_bytes += len(key)
                position = revision_of(name)[:2]
                self._references[number] = large_records.head_of(record, *position, key)
                self._notes[number] = NOTE.pack(*position, checksum_of(record), lease)
        self.record_count += len(names)

    def _note_replaced(self, key: bytes, name: bytes, record: bytes) -> None:
        head = None
        if key in self._heads:
            head = self._references.pop(self._heads[key], None)
        elif self._earlier_row is not None and keyvalue.number_of(record, keyvalue.VERSION_TAG) != 1:
            head = self._earlier_row(rows.HEAD + key)
        if head is not None:
            main = revision_of(name)[0]
            if note := replaced_records.note_of(main, head, large_records.referred_bytes(head, key)):
                self.replaced.append((replaced_records.row_of(main, key), note))

    def history(self) -> Iterator[Row]:
        """Yield the history rows in order."""
        self._history.sort()
        deletions = self._deletions
        for row in self._history:
            yield row, rows.TOMBSTONE_MARK if row in deletions else b""

    def heads(self, with_deletions: bool) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the head rows in order. `with_deletions` adds None for deleted keys, which an earlier run may have."""
        heads, references, begins, ends = self._heads, self._references, self._begins, self._ends
        keys: list[bytes] = []
        size_bytes = 0
        for key in sorted(heads):
            number = heads[key]
            if number != _DELETED or with_deletions:
                keys.append(key)
            if number != _DELETED and number not in references:
                size_bytes += ends[number] - begins[number]
                if size_bytes >= _HEAD_BATCH_BYTES:
                    yield from self._heads_of(keys)
                    keys, size_bytes = [], 0
        yield from self._heads_of(keys)

    def notes(self) -> Iterator[bytes]:
        """Yield the note of each head row that is a reference, in order."""
        heads, notes = self._heads, self._notes
        for key in sorted(key for key, number in heads.items() if number in notes):
            yield notes[heads[key]]

    def _heads_of(self, keys: list[bytes]) -> Iterator[tuple[bytes, bytes | None]]:
        """Return the head rows of `keys`. They are read in file order, because little of the file stays mapped."""
        data = self._data if self._kept is None else self._kept
        references, begins, ends = self._references, self._begins, self._ends
        numbers = [self._heads[key] for key in keys]
        found = {
            number: references.get(number) or bytes(data[begins[number] : ends[number]])
            for number in sorted(set(numbers) - {_DELETED}, key=begins.__getitem__)
        }
        return zip(map(rows.HEAD.__add__, keys), map(found.get, numbers), strict=True)


def _revision_mismatch(name: bytes, record: bytes) -> StorageError:
    main, recorded = revision_of(name)[0], keyvalue.fields(record).mod_revision
    return StorageError(f"bucket key: the record at revision {main} has mod_revision {recorded}")


@dataclass(frozen=True, slots=True)
class LoadedRun:
    """The notes and counters of one run that the store has loaded."""

    notes: NotesFile
    record_count: int
    record_bytes: int
    newest: int  # The main revision of the last record.


def write_runs(
    file: BboltFile,
    backend: Backend,
    max_records: int = RESTORE_RUN_RECORDS,
    check_space: Callable[[], None] | None = None,
    max_kept_bytes: int = 0,
) -> Iterator[LoadedRun]:
    """Lazily load one run after another into `backend`. Raises `StorageError`.

    `check_space` is called after about every megabyte of rows, and can raise `NoSpaceError`. With `max_kept_bytes`, the
    file is read only once: a run keeps its small records in memory, and ends when they have that size.
    """
    has_references, locations = False, file.leaf_locations(b"key")
    for number, first in enumerate(locations):
        records = RecordRows(file.data, backend.get if has_references else None, max_kept_bytes > 0)
        run = _until_full(records, chain([first], locations), max_records, max_kept_bytes or sys.maxsize)
        yield _write_run(records, run, backend, number, check_space)
        has_references = records.has_references


def _until_full(
    records: RecordRows, locations: Iterator[LeafLocation], max_records: int, max_kept_bytes: int
) -> Iterator[LeafLocation]:
    """Yield the leaves of one run. The caller passes each to `records` before it requests the next."""
    for count, location in enumerate(locations, 1):
        yield location
        # A large record needs twice the memory, and has a leaf almost to itself.
        if records.record_count + count >= max_records or records.kept_bytes >= max_kept_bytes:
            return


def _checked(chunks: Iterable[Iterable[Change]], check_space: Callable[[], None]) -> Iterator[list[Change]]:
    """Yield the same rows in chunks of bounded size, and call `check_space` before each."""
    chunk: list[Change] = []
    size_bytes = 0
    for row in chain.from_iterable(chunks):
        chunk.append(row)
        size_bytes += len(row[0]) + len(row[1] or b"")
        if size_bytes >= _CHECKED_BYTES:
            check_space()
            yield chunk
            chunk, size_bytes = [], 0
    check_space()
    yield chunk


def _write_run(
    records: RecordRows,
    locations: Iterator[LeafLocation],
    backend: Backend,
    number: int,
    check_space: Callable[[], None] | None,
) -> LoadedRun:
    def load(chunks: Iterable[Iterable[Change]]) -> None:
        backend.load(chunks if check_space is None else _checked(chunks, check_space))

    load(map(records.take, locations))
    load([records.history()])
    load([records.heads(with_deletions=number > 0)])
    if records.replaced:
        load([sorted(records.replaced)])
    notes = NotesFile(backend.directory / f"{number}.notes", records.last_revision)
    notes.write(records.notes())
    return LoadedRun(notes, records.record_count, records.record_bytes, records.last_revision[0])
