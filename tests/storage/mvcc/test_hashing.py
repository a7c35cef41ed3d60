"""HashKV compared with values from etcd, and the special cases that random tests do not reach."""

from collections.abc import Iterator
from pathlib import Path

import google_crc32c
import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    backend = Backend.open(tmp_path / "store")
    yield Store(backend)
    backend.close()


def write_history(store: Store) -> None:
    store.begin_pass()
    store.put(b"a", b"1")
    store.put(b"b", b"2")
    store.put(b"a", b"3")
    store.delete_range(b"b")
    store.end_pass(4, 1)


def compact(store: Store, revision: int) -> None:
    store.begin_pass()
    store.compact(revision)
    store.end_pass(5, 1)


@pytest.mark.parametrize(("revision", "expected"), [(0, 1125682900), (5, 1125682900), (3, 1827592406), (2, 2587454935)])
def test_hashes_match_etcd_before_compaction(store: Store, revision: int, expected: int) -> None:
    write_history(store)
    assert store.hash_by_revision(revision) == (expected, -1, 5)


def test_hashes_match_etcd_regardless_of_compaction_progress(store: Store) -> None:
    write_history(store)
    compact(store, 4)
    assert store.hash_by_revision(5) == (1468967122, 4, 5)
    assert store.compaction_step(100)
    assert store.hash_by_revision(5) == (1468967122, 4, 5)
    compact(store, 5)
    assert store.hash_by_revision(5) == (3184071396, 5, 5)
    assert store.compaction_step(100)
    assert store.hash_by_revision(5) == (3184071396, 5, 5)


def test_no_record_is_skipped_when_no_key_is_live(store: Store) -> None:
    store.begin_pass()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.compact(3)
    store.delete_range(b"a")
    store.end_pass(1, 1)
    before = store.hash_by_revision(4)
    (_, second), (_, third) = store.backend.rows(rows.revision_row(3, 0), rows.REVISION_END)
    records = rows.revision_row(3, 0)[1:] + second + rows.revision_row(4, 0)[1:] + b"t" + third
    assert before.hash == google_crc32c.value(b"key" + records)
    assert store.compaction_step(100)
    assert store.hash_by_revision(4) == before
    assert before.hash != store.hash_by_revision(3).hash


@pytest.mark.parametrize(("put", "expected", "later"), [(b"a", 4190683044, 908239837), (b"b", 560573473, 1461755999)])
def test_a_key_deleted_and_put_in_one_revision_does_not_count_as_live(
    store: Store, put: bytes, expected: int, later: int
) -> None:
    """The expected hashes come from etcd 3.5.30; releases before 3.5.16 count the key as live."""
    store.begin_pass()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.compact(3)
    store.begin_transaction()
    store.delete_range(b"\0", b"\0")
    store.put(put, b"3")
    store.commit_transaction()
    store.end_pass(1, 1)
    assert store.compaction_step(100)
    assert store.hash_by_revision(4).hash == expected
    store.begin_pass()
    store.put(b"z", b"4")
    store.end_pass(2, 1)
    assert store.hash_by_revision(5).hash == later


def test_compacted_and_future_revisions_have_no_hash(store: Store) -> None:
    write_history(store)
    compact(store, 4)
    with pytest.raises(RpcError) as raised:
        store.hash_by_revision(3)
    assert raised.value == errors.COMPACTED
    with pytest.raises(RpcError) as raised:
        store.hash_by_revision(6)
    assert raised.value == errors.FUTURE_REVISION
    assert store.hash_by_revision(4).compact_revision == 4
