"""Which engine a new store gets, and what a missing, broken or outdated library leads to."""

import sqlite3
import sys
from contextlib import closing

import pytest

from dualmode.errors import StorageError
from dualmode.storage.backend import Backend


def engine_in(directory, wanted="auto"):
    with closing(Backend.open(directory, new_engine=wanted)) as backend:
        return backend.engine_name


@pytest.mark.rocksdb
def test_a_store_keeps_the_engine_that_was_the_default_when_it_was_created(tmp_path, monkeypatch):
    assert engine_in(tmp_path / "with") == "rocksdb"
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "rocksdict", None)
        assert engine_in(tmp_path / "without") == "sqlite"
        with pytest.raises(StorageError, match="rocksdict, which is not installed") as raised:
            engine_in(tmp_path / "with")
    assert raised.type is StorageError, "an unattended member would replace corrupt data"
    assert engine_in(tmp_path / "without") == "sqlite"


@pytest.mark.parametrize("source", ["raise ImportError('libc.so: No such file or directory')", "import rocksdict.gone"])
def test_a_broken_rocksdict_is_no_reason_to_use_sqlite(tmp_path, monkeypatch, source):
    (tmp_path / "rocksdict.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "rocksdict", raising=False)
    with pytest.raises(StorageError, match="installed but cannot be imported") as raised:
        engine_in(tmp_path / "store")
    assert raised.type is StorageError
    assert engine_in(tmp_path / "store", "sqlite") == "sqlite"


def test_an_outdated_sqlite_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 7, 17))
    with pytest.raises(StorageError, match=r"needs at least 3\.22"):
        engine_in(tmp_path / "store", "sqlite")
