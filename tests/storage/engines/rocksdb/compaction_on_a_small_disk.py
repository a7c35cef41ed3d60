"""A program that checks that a compaction does not fill a 100 MB disk while a view keeps the replaced files.

unshare --map-root-user --mount python -m tests.storage.engines.rocksdb.compaction_on_a_small_disk DIRECTORY VALUE_BYTES
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dualmode.errors import FilesInUseError
from dualmode.storage.backend import Backend
from tests.harness.waiting import eventually

RESERVE_BYTES = 10 << 20
COMPACTING = ("rocksdb.compaction-pending", "rocksdb.num-running-compactions")


def main(disk: Path, value_bytes: int) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk], check=True)
    backend, keys = Backend.open(disk / "store", new_engine="rocksdb"), []
    while shutil.disk_usage(disk).free > 2 * RESERVE_BYTES:
        batch = backend.new_batch()
        for _ in range(1_000_000 // value_bytes):
            keys.append(b"R%08d" % len(keys))
            batch.put(keys[-1], os.urandom(value_bytes))
        backend.write(batch)
        backend.flush()
    # RocksDB's own compactions do not pause for a view, so the free space would depend on their timing.
    records = backend._engine._database.records
    eventually(lambda: not any(map(records.property_int_value, COMPACTING)), "RocksDB is idle")
    records.set_options({"disable_auto_compactions": "true"})
    batch = backend.new_batch()
    for key in keys[::2]:
        batch.delete(key)
    backend.write(batch)
    view = backend.view()
    backend.flush()
    with pytest.raises(FilesInUseError) as paused:
        backend.compact(b"R", b"S")
    assert shutil.disk_usage(disk).free > RESERVE_BYTES // 5
    assert backend.has_recovered
    view.close()
    low = paused.value.next_row
    assert b"R" <= low < keys[-1]
    while low:  # RocksDB's own compactions keep files for a moment too.
        try:
            low = backend.compact(low, b"S")
        except FilesInUseError as error:
            low = error.next_row
    assert shutil.disk_usage(disk).free > 5 * RESERVE_BYTES, shutil.disk_usage(disk)
    assert backend.keys(b"R", b"S") == keys[1::2]
    backend.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
