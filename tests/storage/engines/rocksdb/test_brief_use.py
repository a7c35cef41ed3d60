"""A store that is opened for a few writes starts no compaction, for which its flush would wait."""

from contextlib import closing

import pytest

from dualmode.storage.backend import Backend
from tests.harness.waiting import eventually

pytest.importorskip("rocksdict")


def test_only_a_brief_use_leaves_the_files_unmerged(tmp_path):
    def count_files():
        return backend._engine._database.main.property_int_value("rocksdb.num-files-at-level0")

    for number in range(6):
        with closing(backend := Backend.open(tmp_path / "store", is_brief=True)):
            batch = backend.new_batch()
            batch.put(b"Kkey", b"%d" % number)
            backend.write(batch)
            backend.flush()
            assert count_files() == number + 1
    with closing(backend := Backend.open(tmp_path / "store")):
        eventually(lambda: count_files() == 0, "the compaction")
