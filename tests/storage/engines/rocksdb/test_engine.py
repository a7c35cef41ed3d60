"""RocksDB's damaged files and resource use, and the pitfalls of its binding."""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("rocksdict")

from dualmode.errors import CorruptionError, StorageError
from dualmode.limits import MIN_STORE_OPEN_FILES
from dualmode.storage.backend import Backend
from dualmode.storage.engines.rocksdb.options import STORE_MANIFEST_BYTES
from tests.harness.waiting import eventually
from tests.storage.engines.writing import put_rows
from tests.storage.open_files import open_file_count

# --- Corruption ---


def largest_table(directory: Path) -> Path:
    return max(directory.glob("*.sst"), key=lambda path: path.stat().st_size)


def open_damaged_store(directory: Path) -> Backend:
    """Create a store of 3,000 rows and overwrite some bytes in the middle of its only table file."""
    backend = Backend.open(directory)
    put_rows(backend, {b"%06d" % number: b"%06d" % number * 30 for number in range(3000)})
    backend.flush()
    backend.close()
    table = largest_table(directory)
    content = bytearray(table.read_bytes())
    content[len(content) // 3 : len(content) // 3 + 8] = b"\xff" * 8
    table.write_bytes(content)
    return Backend.open(directory)


def test_a_damaged_block_is_an_error_and_never_a_partial_result(tmp_path: Path) -> None:
    backend = open_damaged_store(tmp_path / "store")
    low, high = b"", b"R"
    view = backend.view()
    for read in (
        lambda: list(backend.scan(low, high)),
        lambda: list(backend.keys(low, high)),
        lambda: backend.count(low, high),
        lambda: backend.count_page(low, high, 2500),
        lambda: backend.rows(low, high),
        lambda: backend.values(low, high),
        lambda: backend.values(low, high, row_of=lambda value: value[:6]),
        lambda: backend.values(low, high, 2500, row_of=lambda value: value[:6]),
        lambda: backend.get_many([b"%06d" % number for number in range(3000)]),
        lambda: [backend.get(b"%06d" % number) for number in range(3000)],
        lambda: [backend.get_once(b"%06d" % number) for number in range(3000)],
        lambda: [view.get(b"%06d" % number) for number in range(3000)],
        lambda: list(view.scan(low, high)),
        lambda: list(backend.view((low, high)).scan(low, high)),
        lambda: backend.view((low, high)).rows(low, high, 3000),
    ):
        with pytest.raises(CorruptionError, match="checksum") as raised:
            read()
        assert "restore the newest backup" in str(raised.value)
    assert backend.get(b"000000") == b"000000" * 30
    backend.close()


@pytest.mark.timeout(60, method="thread")
@pytest.mark.parametrize("record_type", [5, 6, 7, 8, 11, 131])
@pytest.mark.parametrize("block", [0, 1])
def test_a_manifest_on_which_rocksdb_would_loop_forever_is_refused(
    tmp_path: Path, record_type: int, block: int
) -> None:
    with closing(Backend.open(tmp_path / "store")) as backend:
        put_rows(backend, {b"K" * 40_000: b""})  # The MANIFEST has the first and the last key of each file.
        backend.flush()
    [manifest] = (tmp_path / "store").glob("MANIFEST-*")
    content = bytearray(manifest.read_bytes())
    content[block * 32 * 1024 + 6] = record_type
    manifest.write_bytes(content)
    for read_only in (True, False):
        with pytest.raises(CorruptionError, match=manifest.name):
            Backend.open(tmp_path / "store", read_only)


def test_corruption_found_in_another_thread_is_raised_by_the_next_recovery_check(tmp_path: Path) -> None:
    """The member polls `has_recovered`, which raises any fatal error that another thread has recorded."""
    backend = open_damaged_store(tmp_path / "store")
    assert backend.has_recovered
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(backend.view().rows, b"", b"R").exception()
    with pytest.raises(CorruptionError, match=largest_table(tmp_path / "store").name):
        assert backend.has_recovered
    backend.close()


@pytest.mark.slow
def test_corruption_found_by_a_rocksdb_compaction_is_not_mistaken_for_a_full_disk(tmp_path: Path) -> None:
    backend = open_damaged_store(tmp_path / "store")
    for operation in (lambda: backend.compact(b"", b"R"), lambda: backend.has_recovered, backend.flush):
        with pytest.raises(CorruptionError, match=largest_table(tmp_path / "store").name):
            operation()
    with suppress(CorruptionError):
        backend.close()


def test_no_store_is_created_over_the_table_files_of_another(tmp_path: Path) -> None:
    open_damaged_store(tmp_path / "store").close()
    (tmp_path / "store" / "CURRENT").unlink()
    before = sorted(os.listdir(tmp_path / "store"))
    with pytest.raises(CorruptionError, match="CURRENT: the file is missing"):
        Backend.open(tmp_path / "store")
    assert sorted(os.listdir(tmp_path / "store")) == before


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux to change the real user")
def test_no_store_is_created_over_one_that_the_real_user_cannot_see(tmp_path: Path) -> None:
    """RocksDB looks for CURRENT with access(2), which checks the real user, but writes as the effective one."""
    backend = Backend.open(tmp_path / "store")
    put_rows(backend, {b"R1": b"value"})
    backend.close()
    os.setresuid(999, 0, 0)
    try:
        with pytest.raises(StorageError):
            Backend.open(tmp_path / "store")
    finally:
        os.setresuid(0, 0, 0)
    backend = Backend.open(tmp_path / "store")
    assert dict(backend.scan(b"R", b"S")) == {b"R1": b"value"}
    backend.close()


def test_a_missing_blob_file_is_detected_when_the_store_is_opened(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "store")
    put_rows(backend, {b"R1": bytes(20_000)})
    backend.close()
    next((tmp_path / "store").glob("*.blob")).unlink()
    with pytest.raises(CorruptionError, match="blob files hold 0 of"):
        Backend.open(tmp_path / "store")


# --- Resources ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("disk_mib", [64, 256])
def test_small_writes_on_a_small_disk_are_not_flushed_one_by_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, disk_mib: int
) -> None:
    monkeypatch.setattr("os.statvfs", lambda _: os.statvfs_result((1, 1 << 20, disk_mib, 0, disk_mib, 0, 0, 0, 0, 255)))
    with closing(Backend.open(tmp_path / "store")) as backend:
        put_rows(backend, {b"K": b"", b"R": b""})
        backend.flush()  # From now on, the store knows that space is low.
        for number in range(200):
            eventually(lambda: backend.can_write, "the flush has ended")
            put_rows(backend, {b"K%d" % number: bytes(1500), b"R%d" % number: bytes(1500)})
        assert max(int(path.stem) for path in backend.directory.glob("*.sst")) < 40


@pytest.mark.parametrize("value_bytes", [500, 5_000, 50_000])
def test_values_of_every_size_are_compressed(backend: Backend, value_bytes: int) -> None:
    count = 1_000_000 // value_bytes
    put_rows(backend, {b"R%05d" % number: os.urandom(value_bytes // 10) * 10 for number in range(count)})
    backend.flush()
    assert (
        sum(path.stat().st_size for path in backend.directory.iterdir() if path.suffix in (".sst", ".blob")) < 200_000
    )


def test_a_flush_does_not_list_the_blob_files_while_space_is_ample(
    backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A large store has thousands, and its thread would wait for the GIL after each."""
    put_rows(backend, {b"R1": bytes(20_000)})
    backend.flush()
    listed: list[str] = []
    monkeypatch.setattr(Path, "glob", lambda _, pattern: listed.append(pattern) or [])
    backend.flush()
    assert listed == []


def test_compacting_reclaims_blob_files_that_hold_one_live_value(backend: Backend) -> None:
    for number in range(8):
        put_rows(backend, {b"R%d-live" % number: os.urandom(20_000), b"R%d-dead" % number: os.urandom(500_000)})
        backend.flush()
    batch = backend.new_batch()
    for number in range(8):
        batch.delete(b"R%d-dead" % number)
    backend.write(batch)
    backend.compact(b"R", b"S")
    assert sum(path.stat().st_size for path in backend.directory.glob("*.blob")) < 200_000
    assert backend.count(b"R", b"S") == 8


@pytest.mark.slow
@pytest.mark.parametrize(("descriptor_limit", "open_files"), [(1024, MIN_STORE_OPEN_FILES), (1280, 128)])
def test_the_files_that_stay_open_depend_on_the_descriptor_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, descriptor_limit: int, open_files: int
) -> None:
    """RocksDB keeps about `open_files` of its more than 200 files open, given RLIMIT_NOFILE of `descriptor_limit`."""
    monkeypatch.setattr(resource, "getrlimit", lambda _: (descriptor_limit, descriptor_limit))
    backend = Backend.open(tmp_path / "store")
    for number in range(100):
        put_rows(backend, {b"R%03d" % number: bytes(20_000)})
        backend.flush()
    assert len(backend.rows(b"R", b"S")) == 100
    assert len(os.listdir(backend.directory)) > 200
    assert open_files - 15 <= open_file_count(tmp_path) <= open_files + 10
    backend.close()


def test_table_files_are_copied_where_they_cannot_be_linked(backend: Backend, tmp_path: Path) -> None:
    class WithoutLinks:
        def __init__(self, family: Any) -> None:
            self.family, self.has_tried = family, False

        def ingest_external_file(self, paths: list[str], options: object) -> None:
            if not self.has_tried:
                self.has_tried = True
                raise Exception(f"IO error: while link file to x.sst: {paths[0]}: Operation not permitted")
            self.family.ingest_external_file(paths, options)

    database: Any = backend._engine._database
    database.main = WithoutLinks(database.main)
    backend.load([[(b"K1", b"ingested")]])
    database.main = database.main.family
    assert backend.get(b"K1") == b"ingested"
    assert not list(backend.directory.glob("*.table"))


def test_a_missing_sst_file_is_detected_when_the_store_is_opened(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "store")
    put_rows(backend, {b"a": b"1"})
    backend.flush()
    backend.close()
    largest_table(tmp_path / "store").unlink()
    with pytest.raises(StorageError, match="restore the newest backup"):
        Backend.open(tmp_path / "store")


@pytest.mark.parametrize("limit", [16, 512])
def test_pages_of_records_bypass_the_block_cache(backend: Backend, limit: int) -> None:
    """A watch reads a large revision in pages, which would evict the history rows that it needs for previous values."""
    batch = backend.new_batch()
    for number in range(limit):
        batch.put(b"R%04d" % number, bytes(4096))
    backend.write(batch)
    backend.flush()
    before = backend._engine._database.property_int_value("rocksdb.block-cache-usage")
    assert len(backend.rows(b"R", b"S", limit)) == limit
    assert backend._engine._database.property_int_value("rocksdb.block-cache-usage") - before < limit * 1024


def walked_keys(backend: Backend, low: bytes, high: bytes) -> Iterator[bytes]:
    """Return the keys from the binding's iterator in a walked view, which reads one row at a time here."""
    walk = backend.view((low, high))._snapshot._walk
    return (key for _ in range(3) for key, _ in walk.take(1, 100))


@pytest.mark.parametrize(
    "read",
    [lambda *arguments: (key for key, _ in Backend.scan(*arguments)), walked_keys],
    ids=["scan", "walk"],
)
def test_a_lazy_read_keeps_its_upper_bound_alive(backend: Backend, read: Callable[..., Iterator[bytes]]) -> None:
    """The binding only points to the bound's bytes. Had they been freed, new objects would overwrite them."""
    put_rows(backend, dict.fromkeys((b"K0", b"K1", b"K3"), b""))
    size_bytes = 300  # unlike the objects that the reads allocate
    keys = read(backend, b"K", b"K2".ljust(size_bytes))
    assert next(keys) == b"K0"
    _overwriting = [b"K9".ljust(size_bytes) for _ in range(1000)]
    assert list(keys) == [b"K1"]


@pytest.mark.slow
def test_the_manifest_does_not_grow_with_the_number_of_flushes(tmp_path):
    key = b"K" * (STORE_MANIFEST_BYTES // 40)  # The MANIFEST has the first and the last key of each new file.
    with closing(Backend.open(tmp_path / "store")) as backend:
        for number in range(50):
            put_rows(backend, {key: b"%d" % number})
            backend.flush()
        (tmp_path / "image").mkdir()
        backend.shared_files().link_into(tmp_path / "image")
    [manifest] = (tmp_path / "image").glob("MANIFEST-*")
    assert manifest.stat().st_size < 2 * STORE_MANIFEST_BYTES
    with closing(Backend.open(tmp_path / "image")) as image:
        assert image.get(key) == b"49"
