"""A store's directory on each real engine: opening, locking, kills, a full disk and the use of space."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from dualmode.errors import StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.store import Store
from tests.campaigns.linearizability.volume import Volume
from tests.storage.engines.writing import ENGINES, delete_range, disk_bytes, put_rows
from tests.storage.own_mounts import run_with_own_mounts

KILLS = 12


@pytest.fixture(params=ENGINES)
def engine(request):
    return request.param


@pytest.fixture
def backend(engine, tmp_path):
    with closing(Backend.open(tmp_path / "store", new_engine=engine)) as opened:
        yield opened


def test_rows_are_durable_after_a_close_or_a_flush(engine, tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "store", new_engine=engine)
    put_rows(backend, {b"a": b"1"})
    assert backend.size_bytes() > 0
    backend.flush()
    backend.compact(b"", b"\xff")
    backend.close()
    reader = Backend.open(tmp_path / "store", read_only=True)
    assert reader.get(b"a") == b"1"
    with pytest.raises(StorageError, match="cannot write"):
        put_rows(reader, {b"b": b"1"})
    reader.close()


@pytest.mark.slow
def test_a_store_open_in_another_process_is_refused(engine, tmp_path: Path, backend: Backend) -> None:
    script = f"from dualmode.storage.backend import Backend; Backend.open({str(tmp_path / 'store')!r})"
    child = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=False)
    assert "InUseError" in child.stderr


def test_reading_a_missing_store_fails_without_creating_it(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="no store in"):
        Backend.open(tmp_path / "missing", read_only=True)
    assert not (tmp_path / "missing").exists()


def test_an_unusable_store_path_is_refused(engine, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StorageError, match="cannot open the store in"):
        Backend.open(tmp_path / "file", new_engine=engine)
    with pytest.raises(StorageError, match="cannot open the store in"):
        Backend.open(tmp_path / "no" / "parent", new_engine=engine)


def test_creating_a_store_syncs_its_parent_directory(engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced, fsync = set(), os.fsync
    monkeypatch.setattr(os, "fsync", lambda descriptor: (fsync(descriptor), synced.add(os.fstat(descriptor).st_ino)))
    Backend.open(tmp_path / "store", new_engine=engine).close()
    assert tmp_path.stat().st_ino in synced


@pytest.mark.slow
def test_a_store_on_a_small_disk_recovers_automatically_from_a_full_disk(engine, tmp_path: Path) -> None:
    """The assertions are in a child program, which mounts a 100 MB file system and fills it."""
    run_with_own_mounts("tests.storage.on_a_small_disk", tmp_path, engine)


def assert_consistent(store: Store) -> None:
    """Check that all counters and rows belong to the same apply batch."""
    backend, state = store.backend, store.state
    records = list(backend.scan(rows.REVISION, rows.REVISION_END))
    assert len(records) == state.record_count
    assert sum(len(row) - 1 + len(kv) + rows.RECORD_OVERHEAD_BYTES for row, kv in records) == state.record_bytes
    assert len(list(backend.keys(rows.HISTORY, rows.HISTORY_END))) == len(records)
    newest: dict[bytes, bytes] = {}
    for row, kv in records:
        if len(row) == rows.PUT_REVISION_ROW_BYTES:
            newest[rows.HEAD + keyvalue.key_of(kv)] = kv
        else:
            newest.pop(rows.HEAD + keyvalue.key_of(kv), None)
    assert dict(backend.scan(rows.HEAD, rows.HEAD_END)) == newest
    if records:
        assert rows.revision_of(records[-1][0])[0] == state.revision


@pytest.mark.slow
def test_records_and_their_indexes_are_consistent_after_any_kill(engine, tmp_path: Path) -> None:
    kill_repeatedly(engine, tmp_path, lambda: None)


@pytest.mark.full
@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs root and loop devices")
def test_flushed_rows_survive_any_power_cut(engine, tmp_path):
    with closing(Volume(tmp_path / "disk")) as volume:
        kill_repeatedly(engine, tmp_path / "disk", volume.cut_power)


def kill_repeatedly(engine, tmp_path, after_kill):
    Backend.open(tmp_path / "store", new_engine=engine).close()
    rng = Random(1)
    revision = 0
    for kill in range(KILLS):
        command = [sys.executable, "-m", "tests.storage.killed_writer", str(tmp_path / "store"), str(kill)]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
            assert writer.stdout is not None
            assert writer.stdout.readline() == b"started\n"
            time.sleep(rng.uniform(0.05, 0.5))  # kill at a random point
            writer.kill()
            revision = max([revision, *map(int, writer.stdout.read().split())])
        after_kill()
        store = Store(Backend.open(tmp_path / "store"))
        assert_consistent(store)
        assert store.revision >= revision
        revision = store.revision
        store.backend.close()
    assert revision > KILLS


@pytest.mark.slow
def test_an_open_view_keeps_only_the_rows_that_it_sees_on_disk(backend):
    def overwrite():
        content = {b"K%03d" % number: os.urandom(2000) for number in range(500)}
        put_rows(backend, content)
        backend.flush()
        return content

    seen, view = overwrite(), backend.view()
    for _ in range(10):
        overwrite()
    backend.compact(b"K", b"L")
    assert disk_bytes(backend) < 3_000_000
    assert dict(view.scan(b"K", b"L")) == seen
    view.close()
    delete_range(backend, b"K", b"L")
    backend.compact(b"K", b"L")
    assert disk_bytes(backend) < 500_000


def test_a_path_may_contain_the_special_characters_of_a_url(engine, tmp_path):
    directory = tmp_path / "z\N{LATIN SMALL LETTER U WITH DIAERESIS}rich ?mode=memory#%41"
    with closing(Backend.open(directory, new_engine=engine)) as backend:
        put_rows(backend, {b"K": b"value"})
    with closing(Backend.open(directory)) as backend:
        assert (backend.engine_name, backend.get(b"K")) == (engine, b"value")
    assert list(tmp_path.iterdir()) == [directory]
