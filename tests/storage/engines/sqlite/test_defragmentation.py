"""A defragmentation that takes several steps."""

from contextlib import closing

from dualmode.storage.backend import Backend
from tests.storage.engines.writing import delete_range, disk_bytes, put_rows


def test_a_defragmentation_returns_all_free_space(tmp_path):
    with closing(Backend.open(tmp_path / "store", new_engine="sqlite")) as backend:
        put_rows(backend, {b"K%03d" % number: bytes(100_000) for number in range(200)})
        backend.flush()
        delete_range(backend, b"K", b"L")
        backend.compact(b"", b"\xff")
        assert disk_bytes(backend) < 1_000_000
