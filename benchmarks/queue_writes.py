"""The bytes that a store writes to disk for a queue, which must not grow with its other keys.

Each job adds a key, deletes an earlier one and reads the first. The store runs in this process, without a log.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from pathlib import Path
from random import Random
from typing import Final

import click
import psutil

from dualmode.storage.backend import Backend
from dualmode.storage.layout import RECORDS_FROM
from dualmode.storage.mvcc.store import Store

_JOB_BYTES, _OTHER_VALUE_BYTES, _QUEUED_JOBS = 50, 1000, 10
_IDLE_SECONDS: Final = 1.0


def _settled_bytes() -> int:
    """Wait until the store's threads have stopped writing, and return the bytes that this process has written."""
    before = -1
    while (written := psutil.Process().io_counters().write_chars) != before:
        before = written
        time.sleep(_IDLE_SECONDS)
    return written


def bytes_per_job(other_megabytes: int, jobs: int) -> float:
    """Return the bytes written for each of `jobs`, in a store that also has `other_megabytes` of values."""
    rng = Random(1)
    with tempfile.TemporaryDirectory() as root, contextlib.closing(Backend.open(Path(root, "store"))) as backend:
        store = Store(backend)
        for first in range(0, other_megabytes * 1_000_000 // _OTHER_VALUE_BYTES, 100):
            store.begin_batch()
            store.put_all([(b"other/%08d" % (first + one), rng.randbytes(_OTHER_VALUE_BYTES)) for one in range(100)])
            store.end_batch(store.applied_index + 1, 1)
        backend.compact(b"", RECORDS_FROM)  # The queue would otherwise be charged for compacting what the fill left.
        before = _settled_bytes()
        for job in range(jobs):
            store.begin_batch()
            store.put(b"queue/%08d" % (job + _QUEUED_JOBS), rng.randbytes(_JOB_BYTES))
            store.delete_range(b"queue/%08d" % job, b"")
            store.end_batch(store.applied_index + 1, 1)
            store.select(b"queue/", b"queue0", limit=1)
        return (_settled_bytes() - before) / jobs


@click.command()
@click.option("--megabytes", "sizes", multiple=True, default=(60, 600), help="Size of the other values. Repeatable.")
@click.option("--jobs", type=click.IntRange(1), default=16_000, help="Jobs that pass through the queue.")
def main(sizes: tuple[int, ...], jobs: int) -> None:
    """Measure the bytes that the store writes for each job of a queue, beside other keys."""
    for megabytes in sizes:
        click.echo(f"beside {megabytes:,} MB: {bytes_per_job(megabytes, jobs):,.0f} bytes per job")
