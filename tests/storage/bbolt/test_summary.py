"""HashKV of a snapshot file equals that of the store it was taken from."""

from __future__ import annotations

import io
import random
from pathlib import Path

import pytest

from dualmode.errors import StorageError
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.summary import hash_history, summarise
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc.store import Store


def dumped(store: Store) -> BboltFile:
    file = io.BytesIO()
    view = store.backend.view()
    dump(view, b'{"voters":[1],"auto_leave":false}', Writer(file))
    view.close()
    return BboltFile(file.getvalue())


def test_the_file_hash_matches_the_store_at_every_revision_and_compaction(tmp_path: Path) -> None:
    draw = random.Random(5)
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    for index in range(1, 13):
        store.begin_batch()
        for _ in range(4):
            key = draw.choice((b"a", b"b", b"c", b"d"))
            store.delete_range(key) if draw.random() < 0.4 else store.put(key, b"%d" % index)
        if draw.random() < 0.4:
            store.compact(draw.randint(max(1, store.state.compacted + 1), store.revision))
        store.end_batch(index, 1)
        if draw.random() < 0.5:
            store.compaction_step(100)
        file, compacted = dumped(store), store.state.compacted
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
