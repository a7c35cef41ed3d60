"""The restored store does not depend on how records are split into runs."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from random import Random

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.load import load
from dualmode.storage.bbolt.record_tables import LoadedRun, write_runs
from dualmode.storage.leases import LeaseRow, encode_lease
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.digest import Digest
from dualmode.storage.mvcc.store import Store
from tests.storage.bbolt.dumps import dump_store, snapshot_rows
from tests.storage.bbolt.trees import written


def store_with_history(directory: Path, rng: Random) -> Store:
    """Create a store with puts, updates and deletions, including large values and multi-key revisions."""
    store = Store(Backend.open(directory))
    store.begin_batch()
    for number in range(400):
        key = b"\0key%d" % rng.randrange(40)
        if number % 7 == 0:
            store.begin_transaction()
            store.delete_range(key)
            store.put(b"a%d" % number, b"")
            store.commit_transaction()
        else:
            store.put(key, b"v" * (20_000 if number % 50 == 0 else number))
    store.put(b"large", b"v" * 20_000)
    store.end_batch(1, 1)
    return store


def load_runs(backend: Backend, file: Path, runs: list[LoadedRun]) -> Store:
    with open_mapped(file) as mapped:
        load(mapped.bbolt, backend, runs).write_state(backend, 1, 1)
    return Store(backend)


@pytest.mark.parametrize(
    ("max_records", "max_kept_bytes"), [(1, 0), (10, 0), (100, 0), (10_000, 0), (10_000, 3000), (10_000, 10**9)]
)
def test_the_restored_store_is_the_same_however_many_records_each_table_file_run_holds(
    tmp_path: Path, max_records: int, max_kept_bytes: int
) -> None:
    """A restore loads the snapshot in runs of about `max_records`, or about `max_kept_bytes` of small records."""
    store = store_with_history(tmp_path / "store", Random(max_records))
    file, copy_dir = tmp_path / "snapshot", tmp_path / "copy"
    file.write_bytes(dump_store(store))
    backend = Backend.open(copy_dir)
    with open_mapped(file) as mapped:
        runs = list(write_runs(mapped.bbolt, backend, max_records, max_kept_bytes=max_kept_bytes))
    assert (len(runs) > 1) == (max_records <= 100 or max_kept_bytes == 3000)
    copy = load_runs(backend, file, runs)
    assert snapshot_rows(copy) == snapshot_rows(store)
    assert copy.hash_by_revision() == store.hash_by_revision()
    assert not list(copy_dir.glob("*.table"))
    copy.backend.close()
    store.backend.close()


@pytest.mark.parametrize("max_records", [1, 100, 10_000])
def test_only_the_latest_large_records_count_toward_the_digest_and_leases(tmp_path, max_records):
    """Runs end inside revisions, and later runs overwrite keys. Lease 9 does not exist."""
    rng, records, latest, digest = Random(1), {}, {}, Digest()
    for main in range(2, 6 if max_records == 1 else 70):
        for sub, key in enumerate(b"%d" % number for number in rng.sample(range(500), 10)):
            kv = keyvalue.encode(key, 2, main, 1, bytes(rng.choice([1, 2100, 2200, 2300])), rng.choice([0, 7, -8, 9]))
            digest.replace(latest.get(key), kv)
            records[rows.revision_row(main, sub)[1:]] = latest[key] = kv
    leases = {lease.to_bytes(8, "big", signed=True): encode_lease(LeaseRow(lease, 60)) for lease in (7, -8)}
    file, backend = tmp_path / "snapshot", Backend.open(tmp_path / "copy")
    file.write_bytes(written({b"key": records, b"lease": leases}))
    with open_mapped(file) as mapped:
        loaded = load(mapped.bbolt, backend, write_runs(mapped.bbolt, backend, max_records))
    assert (backend.get(rows.DIGEST), loaded.lost_leases) == (digest.encode(main), {9})
    for lease in (7, -8):
        prefix = rows.attachment_prefix(lease)
        attached = {row.removeprefix(prefix) for row, _ in backend.scan(prefix, prefix + b"\xff")}
        assert attached == {key for key, kv in latest.items() if keyvalue.lease_of(kv) == lease}
    assert not list(backend.directory.glob("*.notes"))
    backend.close()


def mapped_bytes(file: Path) -> int:
    """Return how much of `file` is resident in this process."""
    sizes = re.findall(rf"{re.escape(str(file))}\n(?:.*\n)*?Rss: +(\d+) kB", Path("/proc/self/smaps").read_text())
    assert sizes
    return 1024 * sum(map(int, sizes))


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_converting_a_snapshot_to_table_files_keeps_little_of_it_in_memory(tmp_path: Path) -> None:
    rng = Random(1)
    records = {
        rows.revision_row(main, 0)[1:]: keyvalue.encode(rng.randbytes(8), main, main, 1, rng.randbytes(1900), 0)
        for main in range(2, 12_000)
    }
    file, copy_dir = tmp_path / "snapshot", tmp_path / "copy"
    file.write_bytes(written({b"key": dict(records)}))
    backend = Backend.open(copy_dir)
    with open_mapped(file) as mapped:
        runs = list(write_runs(mapped.bbolt, backend))
        assert mapped_bytes(file) < 8 << 20
    copy = load_runs(backend, file, runs)
    heads = [head for _, head in copy.backend.scan(rows.HEAD, rows.HEAD_END)]
    assert heads == sorted(records.values(), key=keyvalue.key_of)
    copy.backend.close()


@pytest.mark.parametrize(("key_bytes", "is_one_run"), [(3, True), (100, False)])
def test_only_the_keys_of_large_records_count_toward_the_end_of_a_run(tmp_path, key_bytes, is_one_run):
    """Each run makes the store merge its rows again."""
    sizes = {main: 3000 if main % 10 else 100 for main in range(2, 200)}
    records = {
        rows.revision_row(main, 0)[1:]: keyvalue.encode(b"%0*d" % (key_bytes, main), main, main, 1, bytes(size), 0)
        for main, size in sizes.items()
    }
    file, backend = tmp_path / "snapshot", Backend.open(tmp_path / "copy")
    file.write_bytes(written({b"key": records}))
    with open_mapped(file) as mapped:
        assert (len(list(write_runs(mapped.bbolt, backend, max_kept_bytes=5000))) == 1) == is_one_run
    backend.close()
