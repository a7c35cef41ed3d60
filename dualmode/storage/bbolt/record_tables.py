"""Convert etcd's records into RocksDB table files, one run of records at a time.

The conversion is CPU-bound Python code and runs are independent, so several processes can convert them in parallel. The
store ingests the runs in order.
"""

from __future__ import annotations

import multiprocessing
import signal
import threading
from array import array
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode.errors import StorageError
from dualmode.runtime import platform
from dualmode.runtime.varints import varint
from dualmode.storage.bbolt.files import MappedFile, open_mapped
from dualmode.storage.bbolt.leaf_reader import Data, LeafLocation, read_leaf
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.summary import are_puts, revision_of
from dualmode.storage.mvcc import keyvalue, large_records, rows
from dualmode.storage.rocksdb import LARGE_RECORD_BYTES
from dualmode.storage.table_files import TableFiles

Row = tuple[bytes, bytes]

#: Used instead of a record number for a key that was deleted.
_DELETED: Final = -1

#: Records per run. Each needs about 300 bytes of memory until the run ends, and each run adds merge work.
RESTORE_RUN_RECORDS: Final = 128 * 1024
#: Records per run in offline commands, which do not share memory with a running member.
RESTORE_LONG_RUN_RECORDS: Final = 512 * 1024
#: The maximum number of processes, beyond which the disk is the limit, and the fewest records that justify one.
RESTORE_PROCESSES: Final = 4
RESTORE_PROCESS_RECORDS: Final = 32 * 1024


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
            if len(record) >= LARGE_RECORD_BYTES:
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

    def deleted_heads(self) -> list[bytes]:
        """Return the head row keys of the deleted keys, which an earlier run may have written."""
        return [rows.HEAD + key for key, number in self._heads.items() if number == _DELETED]


def _revision_mismatch(name: bytes, record: bytes) -> StorageError:
    main, recorded = revision_of(name)[0], keyvalue.fields(record).mod_revision
    return StorageError(f"bucket key: the record at revision {main} has mod_revision {recorded}")


@dataclass(frozen=True, slots=True)
class RunTables:
    """The table files and counters of one converted run."""

    records: list[Path]
    others: list[Path]
    #: Head rows from earlier runs that must be deleted.
    deleted_heads: list[bytes]
    record_count: int
    record_bytes: int
    newest: int  # The main revision of the last record.
    has_leases: bool


def write_runs(file: BboltFile, directory: Path, max_records: int = RESTORE_RUN_RECORDS) -> Iterator[RunTables]:
    """Lazily convert one run after another into table files in `directory`. Raises `StorageError`."""
    for number, locations in enumerate(_runs(file, max_records)):
        yield _write_run(file.data, locations, directory, number)


def write_in_parallel(
    mapped: MappedFile,
    directory: Path,
    progress: Callable[[int], None] = lambda records: None,
    records_for_process: int = RESTORE_PROCESS_RECORDS,
) -> list[RunTables]:
    """Convert all runs, in several processes if each would get at least `records_for_process` records.

    The processes are forked, so the main thread must be the only one; any other thread converts the runs itself.
    `progress` is called with the number of records converted. Raises `StorageError`.
    """
    record_count = sum(location.element_count for location in mapped.bbolt.leaf_locations(b"key"))
    processes = min(platform.usable_cpu_count(), RESTORE_PROCESSES, record_count // records_for_process)
    if processes < 2 or threading.current_thread() is not threading.main_thread():
        return _collect(write_runs(mapped.bbolt, directory, RESTORE_LONG_RUN_RECORDS), progress)
    runs = _runs(mapped.bbolt, min(RESTORE_LONG_RUN_RECORDS, record_count // processes + 1))
    try:
        with ProcessPoolExecutor(processes, multiprocessing.get_context("fork"), _ignore_interrupts) as pool:
            return _collect(_in_order(pool, processes, mapped.path, directory, runs), progress)
    except BrokenProcessPool:
        raise StorageError(
            "a worker process was killed while converting records, probably for lack of memory"
        ) from None


def _collect(runs: Iterator[RunTables], progress: Callable[[int], None]) -> list[RunTables]:
    done: list[RunTables] = []
    for run in runs:
        done.append(run)
        if len(done) > 1:  # Progress is pointless for a single run.
            progress(sum(run.record_count for run in done))
    return done


def _in_order(
    pool: Executor, processes: int, path: Path, directory: Path, runs: Iterator[list[LeafLocation]]
) -> Iterator[RunTables]:
    """Yield the converted runs in order, with one run per process in flight and one more queued."""
    pending: deque[Future[RunTables]] = deque()
    for number, locations in enumerate(runs):
        pending.append(pool.submit(_write_run_of, path, locations, directory, number))
        if len(pending) > processes:
            yield pending.popleft().result()
    while pending:
        yield pending.popleft().result()


def _ignore_interrupts() -> None:
    """Ignore Ctrl-C in a worker. It reaches the whole process group, and the parent stops the workers."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _runs(file: BboltFile, max_records: int) -> Iterator[list[LeafLocation]]:
    run: list[LeafLocation] = []
    record_count = 0
    for location in file.leaf_locations(b"key"):
        if run and record_count + location.element_count > max_records:
            yield run
            run, record_count = [], 0
        run.append(location)
        record_count += location.element_count
    if run:
        yield run


def _write_run_of(path: Path, locations: list[LeafLocation], directory: Path, number: int) -> RunTables:
    with open_mapped(path) as mapped:
        return _write_run(mapped.data, locations, directory, number)


def _write_run(data: Data, locations: list[LeafLocation], directory: Path, number: int) -> RunTables:
    records = RecordRows(data)
    revisions, history, heads = (
        TableFiles(directory, f"{number}-{kind}") for kind in ("revisions", "history", "heads")
    )
    for location in locations:
        revisions.put_all(records.take(location))
    revisions.finish()
    history.put_all(records.history())
    history.finish()
    heads.put_all(records.heads())
    heads.finish()
    return RunTables(
        revisions.paths,
        [*history.paths, *heads.paths],
        records.deleted_heads() if number else [],
        records.record_count,
        records.record_bytes,
        records.newest,
        records.has_leases,
    )
