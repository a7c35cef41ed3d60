"""A program that writes to a store until it is killed, with frequent flushes and compactions.

python -m tests.storage.killed_writer DIRECTORY SEED
"""

from __future__ import annotations

import sys
import threading
from pathlib import Path
from random import Random

from dualmode.storage.backend import Backend
from dualmode.storage.engines.rocksdb import memtable_flushing
from dualmode.storage.engines.sqlite import engine
from dualmode.storage.mvcc.store import Store

MEMTABLE_BYTES = 256 * 1024


def main(directory: Path, rng: Random) -> None:
    memtable_flushing.STORE_MEMTABLE_BYTES = MEMTABLE_BYTES  # type: ignore[attr-defined, misc]
    memtable_flushing.STORE_CHECK_BYTES = MEMTABLE_BYTES // 4  # type: ignore[misc]
    engine.MEMTABLE_BYTES = MEMTABLE_BYTES
    store = Store(Backend.open(directory))
    print("started", flush=True)
    written = [store.revision]
    threading.Thread(target=flush_forever, args=(store.backend, written), daemon=True).start()
    while True:
        store.begin_batch()
        if rng.random() < 0.1:
            store.delete_range(b"%03d" % rng.randrange(300))
        store.put_all([(b"%03d" % key, rng.randbytes(100)) for key in rng.sample(range(300), 20)])
        if rng.random() < 0.01 and store.revision - 500 > store.compacted:
            store.compact(store.revision - 500)
        store.end_batch(store.applied_index + 1, 1)
        written[0] = store.revision
        store.compaction_step(100)


def flush_forever(backend: Backend, written: list[int]) -> None:
    """Print each revision that a flush has made durable."""
    while True:
        revision = written[0]
        backend.flush()
        print(revision, flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Random(int(sys.argv[2])))
