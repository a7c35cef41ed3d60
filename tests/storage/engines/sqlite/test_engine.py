"""The SQLite engine does its long work in other threads, and bounds its memory."""

import os
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dualmode.limits import FREE_SPACE_BYTES
from dualmode.storage.backend import Backend
from dualmode.storage.engines.sqlite import engine, flushing
from dualmode.storage.engines.sqlite.database import Database
from dualmode.storage.engines.sqlite.memtable import Memtable
from tests.storage.engines.writing import delete_range, put_rows

ROWS = {b"K%04d" % number: bytes(1000) for number in range(1000)}


@pytest.fixture
def backend(tmp_path):
    with closing(Backend.open(tmp_path / "store", new_engine="sqlite")) as opened:
        put_rows(opened, ROWS)
        opened.flush()
        yield opened


@pytest.mark.parametrize("step", ["retire", "delete", "shrink"])
def test_reads_and_writes_continue_during_each_step_of_a_defragmentation(backend, monkeypatch, step):
    has_begun, may_continue, original = threading.Event(), threading.Event(), getattr(Database, step)

    def pause(*arguments):
        result = original(*arguments)
        has_begun.set()
        assert may_continue.wait(60)
        return result

    monkeypatch.setattr(Database, step, pause)
    delete_range(backend, b"K", b"K0900")
    with ThreadPoolExecutor(1) as pool:
        compaction = pool.submit(backend.compact, b"K", b"L")
        assert has_begun.wait(60)
        put_rows(backend, {b"K": b"new"})
        assert backend.count(b"K", b"L") == 101
        may_continue.set()
        compaction.result()
    assert backend.count(b"K", b"L") == 101


def test_a_deleted_range_is_never_read(backend, monkeypatch):
    read, original = [], Database.read_blocks
    monkeypatch.setattr(Database, "read_blocks", lambda *args, **options: read.append(1) or original(*args, **options))
    delete_range(backend, b"K", b"L")
    assert (backend.rows(b"K", b"L"), read) == ([], [])


def test_the_memory_that_a_view_keeps_is_reported_until_it_is_closed(backend):
    put_rows(backend, ROWS)
    view, version = backend.view(), backend.memtable_version()
    assert backend.flushed_memtable_bytes() == 0
    backend.flush()
    assert backend.memtable_version() != version
    assert 1_000_000 < backend.flushed_memtable_bytes() < 1_200_000
    view.close()
    assert backend.flushed_memtable_bytes() == 0


def test_huge_keys_with_a_common_prefix_are_not_kept_in_memory(backend):
    put_rows(backend, {b"H" * 50_000 + b"%03d" % number: b"" for number in range(100)})
    backend.close()
    tracemalloc.start()
    with closing(Backend.open(backend.directory)):
        used_bytes = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert used_bytes < 1_000_000


def test_half_of_an_interrupted_batch_is_never_flushed(backend, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Memtable, "delete_range", interrupt)
    batch = backend.new_batch()
    batch.put(b"A", b"first half")
    batch.delete_range(b"K", b"L")
    with pytest.raises(KeyboardInterrupt):
        backend.write(batch)
    backend.close()
    with closing(Backend.open(backend.directory)) as reopened:
        assert dict(reopened.scan(b"", b"L")) == ROWS


def set_free_space(backend, monkeypatch, free_bytes):
    """Give the store a disk of 1 TB, and poll it as a member does."""
    monkeypatch.setattr("os.statvfs", lambda _: os.statvfs_result((1, 1, 10**12, 0, free_bytes, 0, 0, 0, 0, 255)))
    assert backend.has_recovered


def delete_scattered_rows(backend):
    """Delete a row in each block for as long as the store accepts writes."""
    for key in list(ROWS)[::8]:
        if backend.can_write:
            batch = backend.new_batch()
            batch.delete(key)
            backend.write(batch)


@pytest.mark.parametrize(("free_share", "usable_share"), [(1, 1), (1 / 2, 1 / 2), (0, 1 / 3)])
def test_writes_wait_once_a_few_scattered_deletions_would_rewrite_more_than_is_left_of_the_reserve(
    backend, monkeypatch, free_share, usable_share
):
    monkeypatch.setattr(engine, "HELD_MEMTABLE_BYTES", 100_000)
    set_free_space(backend, monkeypatch, int(free_share * FREE_SPACE_BYTES))
    before_bytes = backend.size_bytes()
    delete_scattered_rows(backend)
    backend.flush()
    assert 100_000 * usable_share < backend.size_bytes() - before_bytes < 250_000 * usable_share


def test_scattered_changes_are_flushed_only_once_the_free_space_shrinks(backend, monkeypatch):
    monkeypatch.setattr(engine, "MEMTABLE_BYTES", 100_000)
    set_free_space(backend, monkeypatch, 100 * FREE_SPACE_BYTES)
    version = backend.memtable_version()
    delete_scattered_rows(backend)
    assert backend._engine._flush_thread is None
    set_free_space(backend, monkeypatch, 2 * FREE_SPACE_BYTES)
    backend._engine._flush_thread.join()
    assert backend.memtable_version() != version


def test_free_space_does_not_raise_the_limit_on_memory(backend, monkeypatch):
    monkeypatch.setattr(engine, "HELD_MEMTABLE_BYTES", 900_000)
    set_free_space(backend, monkeypatch, 100 * FREE_SPACE_BYTES)
    put_rows(backend, ROWS)
    assert not backend.can_write


def test_a_defragmentation_keeps_the_list_of_free_pages_short(backend, monkeypatch):
    """SQLite searches that list for each page, so a long one makes the work quadratic."""
    backend.close()
    listed_bytes, shrink = [], Database.shrink
    monkeypatch.setattr(flushing, "_STEP_ITEMS", 8)
    monkeypatch.setattr(Database, "shrink", lambda *args: listed_bytes.append(args[0].free_bytes) or shrink(*args))
    with closing(Backend.open(backend.directory)) as reopened:
        delete_range(reopened, b"K", b"K0900")
        reopened.compact(b"K", b"L")
        assert reopened.size_bytes() < 150_000
    assert max(listed_bytes) < 100_000
