"""What SQLite itself does not guarantee: damage is always noticed, and each I/O error gets its consequence."""

import shutil
import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing
from random import Random

import pytest

from dualmode.errors import CorruptionError
from dualmode.storage.backend import Backend
from dualmode.storage.engines.sqlite import database
from tests.storage.engines.writing import put_rows

PAGE_BYTES = 4096
ROWS = {b"K%03d" % number: b"%03d" % number * 70 for number in range(150)}


@pytest.fixture
def file(tmp_path):
    """The file of a closed store that holds `ROWS`, and still has the retired blocks of their earlier values."""
    with closing(Backend.open(tmp_path / "store", new_engine="sqlite")) as backend:
        put_rows(backend, dict.fromkeys(ROWS, bytes(210)))
        backend.flush()
        view = backend.view()
        put_rows(backend, ROWS)
    view.close()
    return tmp_path / "store" / "rows.sqlite"


def read_all(directory):
    with closing(Backend.open(directory, read_only=True)) as backend:
        return dict(backend.scan(b"", b"\xff"))


@pytest.mark.parametrize("trials", [60, pytest.param(6000, marks=pytest.mark.full)])
def test_a_flipped_bit_is_harmless_or_reported(file, trials):
    """Most flips are at the ends of a page, where SQLite has its own structures."""
    rng, intact, outcomes = Random(1), file.read_bytes(), Counter()
    for _ in range(trials):
        content = bytearray(intact)
        offset = rng.randrange(0, len(intact), PAGE_BYTES) + rng.randrange(*rng.choice([(16,), (-200, 120), (4096,)]))
        content[offset] ^= 1 << rng.randrange(8)
        file.write_bytes(content)
        try:
            assert read_all(file.parent) == ROWS, offset
            outcomes["harmless"] += 1
        except CorruptionError:
            outcomes["reported"] += 1
        assert file.read_bytes() == content
    assert len(outcomes) == 2


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM blocks WHERE id = (SELECT max(id) FROM blocks)",
        "DELETE FROM entries WHERE id = (SELECT max(id) FROM entries)",
        "UPDATE entries SET low = x'4c' WHERE id = (SELECT max(id) FROM entries)",
        "UPDATE blocks SET data = (SELECT data FROM blocks ORDER BY id) WHERE id = (SELECT max(id) FROM blocks)",
        "DELETE FROM entries; UPDATE summary SET checksum = 0",
        "DROP TABLE summary",
    ],
)
def test_a_well_formed_database_with_lost_or_outdated_blocks_is_corrupt(file, statement):
    with closing(sqlite3.connect(file)) as connection:
        connection.executescript(statement)
    with pytest.raises(CorruptionError, match=r"rows\.sqlite"):
        read_all(file.parent)


@pytest.mark.parametrize("size_bytes", [0, 50, PAGE_BYTES, 8 * PAGE_BYTES])
def test_a_truncated_file_is_not_taken_for_a_new_store(file, size_bytes):
    file.write_bytes(file.read_bytes()[:size_bytes])
    with pytest.raises(CorruptionError):
        Backend.open(file.parent)
    assert file.stat().st_size == size_bytes


def test_no_store_is_created_over_the_log_of_another(file):
    file.rename(f"{file}-wal")
    with pytest.raises(CorruptionError, match="the file is missing"):
        Backend.open(file.parent)


def test_blocks_that_a_view_kept_are_deleted_after_a_restart(file):
    before_bytes = file.stat().st_size
    with closing(Backend.open(file.parent)) as backend:
        backend.compact(b"K", b"L")
    assert file.stat().st_size < before_bytes - 25_000
    assert read_all(file.parent) == ROWS


def test_an_open_store_maps_no_file(file):
    """On a copy-on-write file system without space, a write to a mapping would kill the process with SIGBUS."""
    with closing(Backend.open(file.parent)) as backend:
        put_rows(backend, {b"K000": b"new"})
        backend.flush()
        assert dict(backend.scan(b"", b"\xff")) == ROWS | {b"K000": b"new"}
        assert [one.name for one in sorted(file.parent.glob("rows.*"))] == ["rows.sqlite", "rows.sqlite-wal"]


KILLED = """
import os, sys
from dualmode.storage.backend import Backend
from dualmode.storage.engines.sqlite.database import Database

backend = Backend.open(sys.argv[1])
Database.checkpoint = lambda self: None
batch = backend.new_batch()
batch.put(b"K000", b"new")
backend.write(batch)
backend.flush()
os._exit(0)
"""


@pytest.mark.parametrize("log", ["commit", "header", "empty", "damaged header", "damaged schema"])
def test_inspecting_the_store_of_a_killed_process_writes_nothing(file, log):
    """A member does this at each start, also on a full disk."""
    subprocess.run([sys.executable, "-c", KILLED, file.parent], check=True, timeout=120)
    wal = file.with_name("rows.sqlite-wal")
    commit = wal.read_bytes()
    wal.write_bytes({"commit": commit, "header": commit[:32], "damaged header": b"?" + commit[1:]}.get(log, b""))
    if log == "damaged schema":
        file.write_bytes(file.read_bytes().replace(b"CREATE TABLE", b"CREATE FABLE"))
    before = {one.name: one.read_bytes() for one in file.parent.iterdir()}
    if log == "damaged schema":
        with pytest.raises(CorruptionError):
            read_all(file.parent)
    else:
        assert read_all(file.parent) == ROWS | ({b"K000": b"new"} if log == "commit" else {})
    assert {one.name: one.read_bytes() for one in file.parent.iterdir()} == before


def test_blocks_never_pass_through_text(file, monkeypatch):
    """SQLite's operations on text are undefined for zero bytes. In version 3.34, `group_concat` stops at the first."""

    def cut_text(cursor, row):
        return tuple(one[0].partition(b"\x00")[0] if isinstance(one, list) else one for one in row)

    def connect(*arguments):
        connection = original(*arguments)
        connection.text_factory, connection.row_factory = lambda text: [text], cut_text
        return connection

    original = database._connect
    monkeypatch.setattr(database, "_connect", connect)
    changed = dict.fromkeys(list(ROWS)[::10], b"\x00\xff")
    with closing(Backend.open(file.parent)) as backend:
        put_rows(backend, changed)
    assert read_all(file.parent) == ROWS | changed


FLUSHING = """
import os, sys
from dualmode.errors import StorageError
from dualmode.storage.backend import Backend

backend = Backend.open(sys.argv[1])
batch = backend.new_batch()
batch.put(b"K000", b"new")
backend.write(batch)
for _ in range(2):
    try:
        backend.flush()
        outcome = "flushed"
    except StorageError as error:
        outcome = type(error).__name__
    os.writev(1, [outcome.encode(), b" "])
assert backend.get(b"K000") == b"new"
os._exit(0)
"""
FATAL = ["StorageError", "StorageError"]


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("strace"), reason="needs Debian's strace")
@pytest.mark.parametrize(
    ("faults", "expected"),
    [
        pytest.param(["fsync,fdatasync:error=EIO:when=1"], FATAL, id="sync of the log's header"),
        pytest.param(["fsync,fdatasync:error=EIO:when=2"], FATAL, id="sync of a commit"),
        pytest.param(["fsync,fdatasync:error=ENOSPC:when=4"], FATAL, id="sync of a checkpoint"),
        pytest.param(["pwrite64:error=EIO:when=12"], FATAL, id="write"),
        pytest.param(["pwrite64:error=ENOSPC:when=12"], ["NoSpaceError", "flushed"], id="full disk"),
        pytest.param(["pwrite64:error=EDQUOT:when=12", "write:error=EDQUOT"], ["NoSpaceError", "flushed"], id="quota"),
    ],
)
def test_only_a_flush_that_lacked_space_is_repeated(file, faults, expected):
    """One system call fails. A second sync could succeed although the kernel has dropped the data of the first."""
    tracer = ["strace", "-o", "/dev/null", *(f"--inject={fault}" for fault in faults)]
    if "sync" in faults[0]:
        tracer += ["-P", file, "-P", f"{file}-wal"]
    command = [*tracer, sys.executable, "-B", "-c", FLUSHING, file.parent]
    assert subprocess.check_output(command, text=True, timeout=120).split() == expected
    new = ROWS | {b"K000": b"new"}
    assert read_all(file.parent) in ([ROWS, new] if expected == FATAL else [new])
