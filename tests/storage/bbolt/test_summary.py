"""HashKV of a snapshot file equals that of the store it was taken from."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from dualmode.errors import StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.summary import hash_history, summarise
from dualmode.storage.mvcc.store import Store
from tests.storage.bbolt.dumps import dump_store


def test_the_file_hash_matches_the_store_at_every_revision_and_compaction(tmp_path: Path) -> None:
    rng = random.Random(5)
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    for index in range(1, 13):
        store.begin_batch()
        for _ in range(4):
            key = rng.choice((b"a", b"b", b"c", b"d"))
            store.delete_range(key) if rng.random() < 0.4 else store.put(key, b"%d" % index)
        if rng.random() < 0.4:
            store.compact(rng.randint(max(1, store.state.compacted + 1), store.revision))
        store.end_batch(index, 1)
        if rng.random() < 0.5:
            store.compaction_step(100)
        file, compacted = BboltFile(dump_store(store)), store.state.compacted
        for revision in range(max(1, compacted), store.revision + 1):
            expected = store.hash_by_revision(revision)
            assert hash_history(file, revision) == (expected.hash, revision, compacted)
        assert hash_history(file).revision == store.revision
        assert summarise(file, counts_live_keys=True).live_keys == store.count(b"\0", b"\0")
        with pytest.raises(StorageError, match="future revision"):
            hash_history(file, store.revision + 1)
    with pytest.raises(StorageError, match="has been compacted"):
        hash_history(file, compacted - 1)
    backend.close()
