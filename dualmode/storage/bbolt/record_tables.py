"""Convert etcd's records into RocksDB table files, one run of records at a time.

The conversion is CPU-bound Python code and runs are independent, so several processes can convert them in parallel. The
store ingests the runs in order.
"""

from __future__ import annotations

import multiprocessing
import signal
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode.errors import StorageError
from dualmode.runtime import platform
from dualmode.storage.bbolt.files import MappedFile, open_mapped
from dualmode.storage.bbolt.leaf_reader import Data, LeafLocation
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.record_rows import RecordRows
from dualmode.storage.table_files import TableFiles

#: Records per run. Each needs about 300 bytes of memory until the run ends, and each run adds merge work.
RESTORE_RUN_RECORDS: Final = 128 * 1024
#: Records per run in offline commands, which do not share memory with a running member.
RESTORE_LONG_RUN_RECORDS: Final = 512 * 1024
#: The maximum number of processes, beyond which the disk is the limit, and the fewest records that justify one.
RESTORE_PROCESSES: Final = 4
RESTORE_PROCESS_RECORDS: Final = 32 * 1024


@dataclass(frozen=True, slots=True)
class RunTables:
    """The table files and counters of one converted run."""

    records: list[Path]
    others: list[Path]
    #: Head rows from earlier runs that must be deleted.
    gone: list[bytes]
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

    The processes are forked, so the caller must have no running threads. `progress` is called with the number of
    records converted. Raises `StorageError`.
    """
    record_count = sum(location.element_count for location in mapped.bbolt.leaf_locations(b"key"))
    processes = min(platform.usable_cpu_count(), RESTORE_PROCESSES, record_count // records_for_process)
    if processes < 2:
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
        records.gone() if number else [],
        records.record_count,
        records.record_bytes,
        records.newest,
        records.has_leases,
    )
