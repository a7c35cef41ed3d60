"""A store survives a dump and a load unchanged, and the buckets match etcd's."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dualmode.errors import CorruptionError, StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.load import EtcdMeta, load
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.budget import DEFAULT_BUDGET
from dualmode.storage.mvcc.store import Store
from tests.storage.bbolt.dumps import CONF_STATE, dump_store, snapshot_rows
from tests.storage.bbolt.trees import Tree, checked, written


def load_store(data: bytes, directory: Path, bump: int = 0) -> Store:
    backend = Backend.open(directory)
    found = load(BboltFile(data), backend, bump_revision=bump)
    found.write_state(backend, found.meta.consistent_index, found.meta.term)
    return Store(backend)


def fill(store: Store) -> None:
    store.begin_batch()
    store.leases.save(7, 100, 50)
    store.leases.save((1 << 62) + 1, 200)
    for number in range(40):
        store.put(b"key%d" % (number % 9), b"%d" % number, 7 if number % 2 else 0)
    store.delete_range(b"key3")
    store.begin_transaction()
    store.put(b"a", b"x" * 20_000)
    store.delete_range(b"key5", b"key7")
    store.commit_transaction()
    store.bucket_put(b"alarm", b"\x08\x01\x10\x01", b"")
    store.bucket_put(b"auth", b"authRevision", bytes(8))
    store.bucket_put(b"authUsers", b"alice", b"\x0a\x05alice")
    store.bucket_put(b"authRoles", b"reader", b"\x0a\x06reader")
    store.bucket_put(b"members", b"1", b'{"id":1}')
    store.bucket_put(b"members_removed", b"2", b"removed")
    store.bucket_put(b"cluster", b"clusterVersion", b"3.6.0")
    store.bucket_put(b"dualmode", b"logSnapshot", b"{}")
    store.end_batch(12, 3)


def test_dump_and_load_preserve_every_row(store: Store, tmp_path: Path) -> None:
    fill(store)
    copy = load_store(dump_store(store), tmp_path / "copy")
    assert snapshot_rows(copy) == snapshot_rows(store)
    assert copy.hash_by_revision() == store.hash_by_revision()
    copy.backend.close()


def test_an_unfinished_compaction_resumes_after_a_load(store: Store, tmp_path: Path) -> None:
    fill(store)
    store.begin_batch()
    store.compact(30)
    store.end_batch(13, 3)
    halfway = load_store(dump_store(store), tmp_path / "halfway")
    assert halfway.compacted == 30
    assert halfway.hash_by_revision() == store.hash_by_revision()
    assert store.compaction_step(1000)
    assert halfway.compaction_step(1000)
    assert snapshot_rows(halfway) == snapshot_rows(store)
    done = load_store(dump_store(store), tmp_path / "done")
    assert snapshot_rows(done) == snapshot_rows(store)
    halfway.backend.close()
    done.backend.close()


OPERATIONS = st.lists(
    st.tuples(st.sampled_from(["put", "delete", "compact"]), st.binary(min_size=1, max_size=2), st.integers(0, 3)),
    max_size=40,
)


@pytest.mark.slow
@given(OPERATIONS)
@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_any_history_round_trips(
    tmp_path_factory: pytest.TempPathFactory, operations: list[tuple[str, bytes, int]]
) -> None:
    """For "put", the number is the lease (3: none). For "compact", it is the rows of one partial compaction step."""
    directory = tmp_path_factory.mktemp("stores")
    store = Store(Backend.open(directory / "store"))
    store.begin_batch()
    store.leases.save(1, 10)
    store.leases.save(2, 10)
    store.end_batch(1, 1)
    for index, (operation, key, lease) in enumerate(operations, 2):
        store.begin_batch()
        if operation == "put":
            store.put(key, b"v%d" % index, lease if lease < 3 else 0)
        elif operation == "delete":
            store.delete_range(key, b"\xff")
        elif store.revision > store.compacted:
            store.compact(store.revision)
        store.end_batch(index, 1)
        if operation == "compact" and lease:
            store.compaction_step(lease)
    copy = load_store(dump_store(store), directory / "copy")
    assert copy.hash_by_revision() == store.hash_by_revision()
    while not (store.compaction_step(100) and copy.compaction_step(100)):
        pass
    assert snapshot_rows(copy) == snapshot_rows(store)
    store.backend.close()
    copy.backend.close()


def test_the_buckets_match_etcd_3_5(store: Store) -> None:
    """`fill` ends at applied index 12 and term 3, with cluster version 3.6.0 and a deletion at revision 43."""
    fill(store)
    tree = checked(dump_store(store))
    assert sorted(tree) == [
        b"alarm", b"auth", b"authRoles", b"authUsers", b"cluster",
        b"key", b"lease", b"members", b"members_removed", b"meta",
    ]  # fmt: skip
    assert tree[b"meta"] == {
        b"confState": CONF_STATE,
        b"consistent_index": (12).to_bytes(8, "big"),
        b"term": (3).to_bytes(8, "big"),
    }
    # A file marked 3.6 would prevent etcd 3.5 from starting; etcd 3.6 raises the version automatically.
    assert tree[b"cluster"] == {b"clusterVersion": b"3.5.0"}
    assert tree[b"members"] == {b"1": b'{"id":1}'}
    first, *_, last = tree[b"key"]
    assert first == bytes(7) + b"\x02_" + bytes(8)
    assert last == bytes(7) + b"\x2b_" + bytes(7) + b"\x02t"


@pytest.mark.parametrize(
    ("version", "readable_by", "cluster", "storage"),
    [
        (b"3.6.0", (3, 5), b"3.5.0", None),
        (b"3.6.0", None, b"3.6.0", b"3.6.0"),
        (b"3.10.0", (3, 6), b"3.6.0", b"3.6.0"),
        (b"3.4.0", (3, 5), b"3.4.0", None),
        (b"3.5.0", None, b"3.5.0", None),
        (b"unknown", (3, 5), b"unknown", None),
        (None, (3, 5), None, None),
    ],
)
def test_a_dump_records_the_cluster_and_storage_versions(
    store: Store,
    version: bytes | None,
    readable_by: tuple[int, int] | None,
    cluster: bytes | None,
    storage: bytes | None,
) -> None:
    """The store's cluster `version` is lowered to `readable_by`, the etcd release that must read the file.

    A storage version is written only from 3.6 on.
    """
    store.begin_batch()
    if version is not None:
        store.bucket_put(b"cluster", b"clusterVersion", version)
    store.end_batch(1, 1)
    file = io.BytesIO()
    dump(store.backend.view(), CONF_STATE, Writer(file), readable_by=readable_by)
    tree = checked(file.getvalue())
    assert dict(tree[b"cluster"]).get(b"clusterVersion") == cluster  # type: ignore[arg-type]
    assert dict(tree[b"meta"]).get(b"storageVersion") == storage  # type: ignore[arg-type]


def test_the_scheduled_and_finished_compaction_revisions_are_in_the_meta_bucket(store: Store) -> None:
    fill(store)
    store.begin_batch()
    store.compact(30)
    store.end_batch(13, 3)
    meta = EtcdMeta.read(BboltFile(dump_store(store)))
    assert (meta.scheduled_compaction, meta.finished_compaction) == (30, -1)
    store.compaction_step(1000)
    meta = EtcdMeta.read(BboltFile(dump_store(store)))
    assert (meta.scheduled_compaction, meta.finished_compaction) == (30, 30)
    assert (meta.consistent_index, meta.term, meta.conf_state) == (13, 3, CONF_STATE)


def test_a_bumped_revision_compacts_everything_before_it(store: Store, tmp_path: Path) -> None:
    fill(store)
    copy = load_store(dump_store(store), tmp_path / "copy", bump=1000)
    assert copy.revision == store.revision + 1000
    assert copy.compacted == copy.revision
    before = copy.select(b"\0", b"\0")
    assert before == store.select(b"\0", b"\0")
    early = copy.hash_by_revision()
    assert copy.compaction_step(10_000)
    assert copy.hash_by_revision() == early
    # Once more, from a file that has such a record already.
    again = load_store(dump_store(copy), tmp_path / "again", bump=1)
    assert again.revision == copy.revision + 1
    assert again.compaction_step(10_000)
    assert again.select(b"\0", b"\0") == before
    copy.backend.close()
    again.backend.close()


def test_an_empty_store_has_revision_one(tmp_path: Path) -> None:
    store = load_store(written({}), tmp_path / "store")
    assert (store.revision, store.compacted, store.applied_index) == (1, -1, 0)
    store.backend.close()


def test_a_store_without_applied_entries_cannot_be_dumped(store: Store) -> None:
    with pytest.raises(StorageError, match="no entry was ever applied"):
        dump_store(store)


def test_missing_leases_of_attached_keys_are_reported(tmp_path: Path) -> None:
    """The record is the KeyValue "k" with lease 5, and the file has no such lease."""
    record = b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x30\x05"
    backend = Backend.open(tmp_path / "store")
    found = load(BboltFile(written({b"key": {rows.revision_row(2, 0)[1:]: record}})), backend)
    assert found.lost_leases == {5}
    assert list(backend.keys(rows.ATTACHMENT, rows.BUCKET)) == []
    backend.close()


REVISION = rows.revision_row(2, 0)[1:]


@pytest.mark.parametrize(
    ("tree", "message"),
    [
        ({b"key": {b"short": b""}}, "is not a valid revision"),
        ({b"key": {REVISION + b"x": b""}}, "is not a valid revision"),
        ({b"key": {REVISION.replace(b"_", b"-"): b""}}, "is not a valid revision"),
        ({b"key": {b"\xff" + REVISION[1:]: b""}}, "is not a valid revision"),
        ({b"key": {REVISION[:9] + b"\xff" * 8: b""}}, "is not a valid revision"),
        ({b"key": {REVISION: b"\xff\xff"}}, "stored key-value"),
        ({b"key": {REVISION: b"\x0a\x01k\x10\x02\x18\x03\x20\x01"}}, "at revision 2 has mod_revision 3"),
        ({b"lease": {bytes(8): b"\xff"}}, "stored lease"),
        ({b"meta": {b"consistent_index": b"1"}}, "consistent_index has 1 bytes"),
        ({b"meta": {b"term": bytes(9)}}, "term has 9 bytes"),
        ({b"meta": {b"scheduledCompactRev": b""}}, "is not a valid revision"),
    ],
)
def test_records_that_etcd_would_not_write_are_refused(tmp_path: Path, tree: Tree, message: str) -> None:
    backend = Backend.open(tmp_path / "store")
    with pytest.raises(StorageError, match=message):
        load(BboltFile(written(tree)), backend)
    backend.close()


@pytest.mark.parametrize("lost", [(2, 3), (20, 45)])
def test_dumping_a_store_with_missing_records_fails_and_leaves_no_valid_file(
    store: Store, lost: tuple[int, int]
) -> None:
    """`lost` is the range of revisions whose records are deleted directly from RocksDB."""
    fill(store)
    batch = store.backend.new_batch()
    batch.delete_range(*(rows.revision_row(revision, 0) for revision in lost))
    store.backend.write(batch)
    file = io.BytesIO()
    with pytest.raises(CorruptionError, match=f"records, but the store counts {store.state.record_count}"):
        dump(store.backend.view(rows.RECORDS), CONF_STATE, Writer(file))
    with pytest.raises(StorageError, match="invalid database"):
        BboltFile(file.getvalue())


def test_an_unfinished_incremental_deletion_does_not_change_the_dump(store: Store) -> None:
    """A large deletion writes its tombstones in steps, and they stay invisible until it is committed."""
    fill(store)
    before = dump_store(store)
    staged = store.stage(DEFAULT_BUDGET)
    list(staged.delete_range(b"key", b"kez"))
    staged.flush()
    assert staged.count
    assert dump_store(store) == before


def test_a_dump_marked_as_3_5_omits_a_pending_downgrade_to_3_6(store: Store) -> None:
    store.begin_batch()
    store.bucket_put(b"cluster", b"clusterVersion", b"3.6.0")
    store.bucket_put(b"cluster", b"downgrade", b'{"target-version":"3.6.0","enabled":true}')
    store.end_batch(1, 1)
    assert dict(BboltFile(dump_store(store)).items(b"cluster")) == {b"clusterVersion": b"3.5.0"}
