"""The bytes that a store writes to disk for a queue, which must not grow with its other keys.

Each job adds a key, deletes an earlier one and reads the first. The store runs in this process, without a log.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import click
import psutil

from dualmode.storage.backend import Backend
from dualmode.storage.layout import RECORDS_FROM
from dualmode.storage.mvcc.store import Store

_JOB_BYTES, _OTHER_VALUE_BYTES = 50, 1000
_IDLE_SECONDS: Final = 1.0


class Queue(NamedTuple):
    """A way of using a queue."""

    waiting_jobs: int = 10
    #: The jobs of each hundred that are never deleted.
    staying_percent: int = 0
    has_random_names: bool = False


QUEUES: Final = {
    "queue": Queue(),
    "queue with leftovers": Queue(staying_percent=1),
    "queue with random names": Queue(waiting_jobs=200, has_random_names=True),
}


def settled_bytes() -> int:
    """Wait until the store's threads have stopped writing, and return the bytes that this process has written."""
    before = -1
    while (written := psutil.Process().io_counters().write_chars) != before:
        before = written
        time.sleep(_IDLE_SECONDS)
    return written


def bytes_per_job(queue: Queue, other_megabytes: int, jobs: int) -> float:
    """Return the bytes written for each of `jobs`, in a store that also has `other_megabytes` of values."""
    rng = Random(1)
    count = jobs + queue.waiting_jobs
    names = rng.sample(range(10**8), count) if queue.has_random_names else range(count)
    with tempfile.TemporaryDirectory() as root, contextlib.closing(Backend.open(Path(root, "store"))) as backend:
        store = Store(backend)
        for first in range(0, other_megabytes * 1_000_000 // _OTHER_VALUE_BYTES, 100):
            store.begin_batch()
            store.put_all([(b"other/%08d" % (first + one), rng.randbytes(_OTHER_VALUE_BYTES)) for one in range(100)])
            store.end_batch(store.applied_index + 1, 1)
        backend.compact(b"", RECORDS_FROM)  # The queue would otherwise be charged for compacting what the fill left.
        before = settled_bytes()
        for job in range(jobs):
            store.begin_batch()
            store.put(b"queue/%08d" % names[job + queue.waiting_jobs], rng.randbytes(_JOB_BYTES))
            if job % 100 >= queue.staying_percent:
                store.delete_range(b"queue/%08d" % names[job], b"")
            store.end_batch(store.applied_index + 1, 1)
            store.select(b"queue/", b"queue0", limit=1)
        return (settled_bytes() - before) / jobs


@click.command()
@click.option("--megabytes", "sizes", multiple=True, default=(60, 600), help="Size of the other values. Repeatable.")
@click.option("--jobs", type=click.IntRange(1), default=16_000, help="Jobs that pass through the queue.")
def main(sizes: tuple[int, ...], jobs: int) -> None:
    """Measure the bytes that the store writes for each job of a queue, beside other keys."""
    for megabytes in sizes:
        for name, queue in QUEUES.items():
            click.echo(f"{name} beside {megabytes:,} MB: {bytes_per_job(queue, megabytes, jobs):,.0f} bytes per job")
