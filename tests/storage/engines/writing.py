"""Helpers for the tests of the engines."""

import pytest

#: Parameters for a test that runs on each real engine.
ENGINES = [pytest.param("rocksdb", marks=pytest.mark.rocksdb), "sqlite"]


def put_rows(backend, rows: dict[bytes, bytes]) -> None:
    batch = backend.new_batch()
    for key, value in rows.items():
        batch.put(key, value)
    backend.write(batch)


def delete_range(backend, low: bytes, high: bytes) -> None:
    batch = backend.new_batch()
    batch.delete_range(low, high)
    backend.write(batch)


def disk_bytes(backend) -> int:
    return sum(path.stat().st_size for path in backend.directory.iterdir())
