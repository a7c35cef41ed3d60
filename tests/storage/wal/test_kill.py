"""Everything that a process has reported as synced is in the log after it is killed."""

from __future__ import annotations

import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.keyvalue import fields
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import WriteAheadLog

ROUNDS = 5
SEGMENT_BYTES = 20_000

#: Replays the log like a member, then appends, syncs, reports and applies entries, flushing occasionally.
CHILD = """
import random, sys
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import LogEntry, WriteAheadLog
log, recovered = WriteAheadLog.open(sys.argv[1] + "/wal", segment_bytes=int(sys.argv[2]))
store = Store(Backend.open(sys.argv[1] + "/store"))
def apply(entries):
    store.begin_batch()
    for entry in entries:
        store.put(b"key%d" % (entry.index % 17), entry.data)
    store.end_batch(entries[-1].index, 1)
missed = [entry for entry in recovered.entries if entry.index > store.applied_index]
if missed:
    apply(missed)
print("ready", flush=True)
while True:
    size = random.choice([1, 1, 5, 40])
    first = log.last_index + 1
    entries = [LogEntry(0, 1, first + n, b"%d " % (first + n) * random.choice([1, 9, 90])) for n in range(size)]
    log.append(entries, (1, 7, first - 1))
    log.sync()
    print(entries[-1].index, flush=True)
    apply(entries)
    log.rotate_if_full()
    if random.random() < 0.05:
        store.backend.flush()
"""


@pytest.mark.slow
def test_synced_entries_survive_a_kill(tmp_path: Path) -> None:
    WriteAheadLog.create(tmp_path / "wal", b"m", SEGMENT_BYTES).close()
    acknowledged = 0
    for _ in range(ROUNDS):
        acknowledged = run_until_killed(tmp_path, acknowledged)
        log, recovered = WriteAheadLog.open(tmp_path / "wal", segment_bytes=SEGMENT_BYTES)
        log.close()
        indexes = [entry.index for entry in recovered.entries]
        assert indexes == list(range(1, len(indexes) + 1))
        assert len(indexes) >= acknowledged
        check_store(tmp_path, {entry.index: entry.data for entry in recovered.entries})
    assert acknowledged > ROUNDS


def run_until_killed(directory: Path, acknowledged: int) -> int:
    command = [sys.executable, "-c", CHILD, str(directory), str(SEGMENT_BYTES)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"ready\n"
        time.sleep(random.uniform(0.05, 0.25))  # kill at a random point
        child.kill()
        for line in child.stdout:
            if line.endswith(b"\n"):
                acknowledged = int(line)
    return acknowledged


def check_store(directory: Path, entries: dict[int, bytes]) -> None:
    """The store holds exactly the effects of the entries up to its applied index."""
    store = Store(Backend.open(directory / "store"))
    applied = store.applied_index
    assert applied in entries or applied == 0
    expected = {b"key%d" % (index % 17): entries[index] for index in range(1, applied + 1)}
    found = {fields(kv).key: fields(kv).value for kv in store.select(b"\x00", b"\x00")}
    assert found == expected
    assert store.revision == applied + 1
    store.backend.close()
