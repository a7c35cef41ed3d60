"""The bytes that a store writes to disk for ordinary puts, which must not depend on the reserve while space is free.

The store runs in this process, without a log, and is told that its disk has a given size and free space.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import Final, NamedTuple
from unittest import mock

import click

from benchmarks.queue_writes import settled_bytes
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store

_MIB: Final = 1 << 20
_VALUE_BYTES: Final = 900
_FILLED_KEYS_PER_BATCH: Final = 125


class Updates(NamedTuple):
    """Puts of random keys in a store whose disk is 90% free."""

    engine: str
    disk_bytes: int
    keys: int
    batches: int
    puts_per_batch: int
    #: The most bytes per byte that `make guard` accepts.
    allowed: float


UPDATES: Final = {
    "RocksDB on a volume of 256 MiB": Updates(
        "rocksdb", 256 * _MIB, keys=5_000, batches=500, puts_per_batch=1, allowed=6
    ),
    "SQLite on a large disk": Updates(
        "sqlite", 100_000 * _MIB, keys=25_000, batches=400, puts_per_batch=20, allowed=20
    ),
}


def bytes_per_byte(updates: Updates) -> float:
    """Return the bytes written to disk for each byte of the updated values, including the flush after the last."""
    rng = Random(1)
    disk = os.statvfs_result((1, 1, updates.disk_bytes, 0, updates.disk_bytes * 9 // 10, 0, 0, 0, 0, 255))
    with (
        tempfile.TemporaryDirectory() as root,
        mock.patch("os.statvfs", return_value=disk),
        contextlib.closing(Backend.open(Path(root, "store"), new_engine=updates.engine)) as backend,
    ):
        store = Store(backend)

        def put(numbers: Iterable[int]) -> None:
            while not backend.can_write:  # A member checks this before each batch too, which can start a flush.
                time.sleep(0.001)
            store.begin_batch()
            store.put_all([(b"key/%05d" % number, rng.randbytes(_VALUE_BYTES)) for number in numbers])
            store.end_batch(store.applied_index + 1, 1)
            for thread in threading.enumerate():  # Otherwise the size of SQLite's flushes depends on timing.
                if thread.name == "dualmode-flush":
                    thread.join()

        for first in range(0, updates.keys, _FILLED_KEYS_PER_BATCH):
            put(range(first, first + _FILLED_KEYS_PER_BATCH))
        backend.compact(b"", b"\xff")
        before = settled_bytes()
        for _ in range(updates.batches):
            put(rng.sample(range(updates.keys), updates.puts_per_batch))
        backend.flush()
        return (settled_bytes() - before) / (updates.batches * updates.puts_per_batch * _VALUE_BYTES)


@click.command()
def main() -> None:
    """Measure the bytes that each engine writes for scattered updates."""
    for name, updates in UPDATES.items():
        click.echo(f"{name}: {bytes_per_byte(updates):.1f} bytes per byte")
