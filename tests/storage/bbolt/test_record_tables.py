"""The restored store does not depend on how records are split into runs and processes."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from random import Random

import pytest

from dualmode.errors import StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt import record_tables
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.load import load
from dualmode.storage.bbolt.record_tables import RunTables, write_in_parallel, write_runs
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.store import Store
from tests.storage.bbolt.test_dump_load import contents, dumped
from tests.storage.bbolt.trees import written


def lived_in(directory: Path, dice: Random) -> Store:
    """Create a store with puts, updates and deletions, including large values and multi-key revisions."""
    store = Store(Backend.open(directory))
    store.begin_pass()
    for number in range(400):
        key = b"\0key%d" % dice.randrange(40)
        if number % 7 == 0:
            store.begin_transaction()
            store.delete_range(key)
            store.put(b"a%d" % number, b"")
            store.commit_transaction()
        else:
            store.put(key, b"v" * (20_000 if number % 50 == 0 else number))
    store.put(b"large", b"v" * 20_000)
    store.end_pass(1, 1)
    return store


def filled(directory: Path, file: Path, runs: list[RunTables]) -> Store:
    backend = Backend.open(directory)
    with open_mapped(file) as mapped:
        load(mapped.bbolt, backend, runs).write_state(backend, 1, 1)
    return Store(backend)


@pytest.mark.parametrize("max_records", [1, 10, 100, 10_000])
def test_any_run_length_restores_the_same_store(tmp_path: Path, max_records: int) -> None:
    store = lived_in(tmp_path / "store", Random(max_records))
    file, folder = tmp_path / "snapshot", tmp_path / "copy"
    file.write_bytes(dumped(store))
    folder.mkdir()
    with open_mapped(file) as mapped:
        runs = list(write_runs(mapped.bbolt, folder, max_records))
    assert (len(runs) > 1) == (max_records <= 100)
    copy = filled(folder, file, runs)
    assert contents(copy) == contents(store)
    assert copy.hash_by_revision() == store.hash_by_revision()
    assert not list(folder.glob("*.table"))
    copy.backend.close()
    store.backend.close()


@pytest.mark.parametrize("cores", [1, 3])
def test_any_number_of_cores_restores_the_same_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cores: int
) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(cores)))
    store = lived_in(tmp_path / "store", Random(1))
    file, folder = tmp_path / "snapshot", tmp_path / "copy"
    file.write_bytes(dumped(store))
    folder.mkdir()
    told: list[int] = []
    with open_mapped(file) as mapped:
        runs = write_in_parallel(mapped, folder, told.append, records_for_process=100)
    assert len(runs) >= cores
    assert sum(run.record_count for run in runs) == store.state.record_count
    assert told[-1:] == [store.state.record_count] * (cores > 1)
    copy = filled(folder, file, runs)
    assert contents(copy) == contents(store)
    copy.backend.close()
    store.backend.close()


def test_a_worker_process_error_is_raised_in_the_parent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0, 1})
    records = {rows.revision_row(main, 0)[1:]: keyvalue.encode(b"k", 2, main, 1, b"v" * 99, 0) for main in range(2, 99)}
    records[rows.revision_row(98, 0)[1:]] = keyvalue.encode(b"k", 2, 5, 1, b"", 0)
    file = tmp_path / "snapshot"
    file.write_bytes(written({b"key": dict(records)}))
    with open_mapped(file) as mapped, pytest.raises(StorageError, match="at revision 98 has mod_revision 5"):
        write_in_parallel(mapped, tmp_path, records_for_process=10)


def test_a_killed_worker_process_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0, 1})
    monkeypatch.setattr(record_tables, "_write_run", lambda *_: os.kill(os.getpid(), signal.SIGKILL))
    store = lived_in(tmp_path / "store", Random(1))
    file = tmp_path / "snapshot"
    file.write_bytes(dumped(store))
    with open_mapped(file) as mapped, pytest.raises(StorageError, match="was killed"):
        write_in_parallel(mapped, tmp_path, records_for_process=100)
    store.backend.close()
