"""Random sequences of calls and crashes, with the store compared to the model after each."""

from __future__ import annotations

import contextlib
import copy
import shutil
import tempfile
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.storage.backend import Backend
from dualmode.storage.layout import BLOB_BYTES, LARGE_RECORD_BYTES
from dualmode.storage.mvcc.changes import Change
from dualmode.storage.mvcc.keyvalue import KeyValueFields, fields
from dualmode.storage.mvcc.store import EMPTY_STORE_BYTES, Store
from tests.storage.full_disk import full_disk
from tests.storage.mvcc.model import ChangeTuple, Model
from tests.storage.mvcc.replay import replay

ALL_KEYS = [b"\x00", b"a", b"a\x00", b"a\x00\xff", b"a\x01", b"ab", b"b", b"b\xff", b"\xff\xff"]
KEYS = st.sampled_from(ALL_KEYS)
RANGE_ENDS = st.one_of(st.sampled_from([b"", b"\x00"]), KEYS)
#: These are stored by reference, the second one in a blob file.
LARGE_VALUES = st.builds(bytes, st.sampled_from([LARGE_RECORD_BYTES, BLOB_BYTES]))
VALUES = st.one_of(st.binary(max_size=3), st.binary(max_size=3), LARGE_VALUES)
LEASES = st.sampled_from([0, 0, 0, 5, 300])
ALL = (b"\x00", b"\x00")
VALUES_BY_KEY = st.dictionaries(KEYS, VALUES, min_size=1, max_size=5)
PUTS = st.tuples(st.just("put"), KEYS, VALUES, LEASES)
DELETIONS = st.tuples(st.just("delete"), KEYS, RANGE_ENDS)
TRANSACTIONS = st.tuples(st.just("transaction"), st.lists(st.one_of(PUTS, DELETIONS), max_size=4))
COMPACTIONS = st.tuples(st.just("compact"), st.integers(-1, 4))
MULTI_PUTS = st.tuples(st.just("put_all"), VALUES_BY_KEY)
WRITES = st.lists(st.one_of(PUTS, PUTS, DELETIONS, TRANSACTIONS, MULTI_PUTS, COMPACTIONS), max_size=10)
#: Destructive rules are drawn as often as the others, but usually do nothing.
RARELY_TRUE = st.sampled_from([False] * 6 + [True])


def decode(kv: bytes | None) -> KeyValueFields | None:
    return None if kv is None else fields(kv)


def as_tuple(change: Change) -> ChangeTuple:
    return change.key, fields(change.kv), change.is_delete, decode(change.previous)


def copy_files(before: Path, after: Path) -> None:
    """Copy the files as a crash would leave them, retrying if RocksDB's background threads changed them."""
    while True:
        manifest = [path.read_bytes() for path in sorted(before.glob("MANIFEST-*"))]
        with contextlib.suppress(shutil.Error, FileNotFoundError):
            shutil.copytree(before, after, ignore=shutil.ignore_patterns("LOCK"))
            if manifest == [path.read_bytes() for path in sorted(after.glob("MANIFEST-*"))]:
                return
        shutil.rmtree(after, ignore_errors=True)


class StoreMachine(RuleBasedStateMachine):
    @initialize()
    def open(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="store-"))
        self.generation = 0
        self.store = Store(Backend.open(self.directory / "0"), head_cache_bytes=50_000)
        self.model = Model()
        self.in_batch = False
        self.applied = 0
        self.revision_before_batch = 0
        self.flushed = 0
        #: The state of the model at the end of each apply batch.
        self.models: dict[int, Model] = {0: Model()}

    def teardown(self) -> None:
        if hasattr(self, "store"):
            self.store.backend.close()
            shutil.rmtree(self.directory)

    # --- Apply batches and transactions

    @precondition(lambda self: not self.in_batch)
    @rule(writes=WRITES)
    def apply_batch(self, writes: list[tuple[Any, ...]]) -> None:
        self.begin_batch()
        self._write(writes)
        self.end_batch()

    def _write(self, writes: list[tuple[Any, ...]]) -> None:
        for name, *arguments in writes:
            if name == "transaction":
                self.begin_transaction()
                self._write(arguments[0])
                self.commit_transaction()
            else:
                getattr(self, name)(*arguments)

    @precondition(lambda self: not self.in_batch)
    @rule()
    def begin_batch(self) -> None:
        assert self.store.backend.can_write
        self.store.begin_batch()
        self.in_batch = True
        self.revision_before_batch = self.model.revision

    @precondition(lambda self: self.in_batch and self.model.transaction is None)
    @rule(is_full=RARELY_TRUE)
    def end_batch(self, is_full: bool = False) -> None:
        """End the apply batch. On a full disk, its write is deferred until the next batch or flush."""
        self.applied += 1
        with full_disk(self.store.backend) if is_full else contextlib.nullcontext():
            commits = self.store.end_batch(self.applied, 3)
            assert self.store.backend.can_write is not is_full
        self.in_batch = False
        expected = [commit for commit in self.model.published if commit[0] > self.revision_before_batch]
        assert [(commit.revision, list(map(as_tuple, commit.changes))) for commit in commits] == expected
        self.models[self.applied] = copy.deepcopy(self.model)

    @precondition(lambda self: self.in_batch and self.model.transaction is None)
    @rule()
    def begin_transaction(self) -> None:
        self.store.begin_transaction()
        self.model.begin()

    @precondition(lambda self: self.model.transaction is not None)
    @rule()
    def commit_transaction(self) -> None:
        self.store.commit_transaction()
        self.model.commit()

    # --- Writes

    @precondition(lambda self: self.in_batch)
    @rule(key=KEYS, value=VALUES, lease=LEASES)
    def put(self, key: bytes, value: bytes, lease: int) -> None:
        assert decode(self.store.put(key, value, lease)) == self.model.put(key, value, lease)

    @precondition(lambda self: self.in_batch and self.model.transaction is None)
    @rule(values=VALUES_BY_KEY)
    def put_all(self, values: dict[bytes, bytes]) -> None:
        """Put several keys, which the model treats as an ordinary transaction."""
        self.store.put_all(list(values.items()))
        self.model.begin()
        for key, value in values.items():
            self.model.put(key, value, 0)
        self.model.commit()

    @precondition(lambda self: self.in_batch)
    @rule(key=KEYS, range_end=RANGE_ENDS)
    def delete(self, key: bytes, range_end: bytes) -> None:
        assert list(map(fields, self.store.delete_range(key, range_end))) == self.model.delete_range(key, range_end)

    # --- Reads

    @rule(key=KEYS, range_end=RANGE_ENDS, limit=st.integers(0, 3), back=st.integers(-1, 12))
    def select(self, key: bytes, range_end: bytes, limit: int, back: int) -> None:
        revision = self.model.current_revision - back
        error = self._read_error(revision)
        if error is not None:
            with pytest.raises(RpcError) as raised:
                self.store.select(key, range_end, revision, limit)
            assert raised.value == error
            with pytest.raises(RpcError):
                self.store.count(key, range_end, revision)
            return
        expected = self.model.select(key, range_end, max(revision, 0))
        found = list(map(fields, self.store.select(key, range_end, revision, limit)))
        assert found == (expected[:limit] if limit else expected)
        assert self.store.count(key, range_end, revision) == len(expected)

    @precondition(lambda self: not self.in_batch)
    @rule(key=KEYS, back=st.integers(0, 12))
    def record_before(self, key: bytes, back: int) -> None:
        revision = self.model.revision - back
        if revision > 1:
            expected = self.model.select(key, b"", revision - 1) if revision > self.model.compacted else []
            with self.store.previous_records() as look_back:
                assert decode(look_back(key, revision)) == (expected[0] if expected else None)

    def _read_error(self, revision: int) -> RpcError | None:
        if revision <= 0:
            return None
        if revision > self.model.current_revision:
            return errors.FUTURE_REVISION
        return errors.COMPACTED if revision < self.model.compacted else None

    @precondition(lambda self: not self.in_batch)
    @rule(key=KEYS, range_end=RANGE_ENDS, low=st.integers(0, 12), length=st.integers(0, 12))
    def read_changes(self, key: bytes, range_end: bytes, low: int, length: int) -> None:
        assert self.store.backend.can_write
        while not self.store.compaction_step(7):  # reads at a compacted revision depend on progress
            pass
        start = max(self.model.compacted, 0) + low
        commits = replay(self.store, start, start + length, key, range_end)
        found = [(commit.revision, list(map(as_tuple, commit.changes))) for commit in commits]
        assert found == self.model.changes(start, start + length, key, range_end)

    # --- Compaction and hashes

    @precondition(lambda self: self.in_batch and self.model.transaction is None)
    @rule(back=st.integers(-1, 6))
    def compact(self, back: int) -> None:
        revision = self.model.revision - back
        if revision <= self.model.compacted or revision > self.model.revision:
            with pytest.raises(RpcError) as raised:
                self.store.compact(revision)
            is_compacted = revision <= self.model.compacted
            assert raised.value == (errors.COMPACTED if is_compacted else errors.FUTURE_REVISION)
        else:
            self.store.compact(revision)
            self.model.compact(revision)

    @precondition(lambda self: not self.in_batch)
    @rule(budget=st.integers(1, 4))
    def compaction_step(self, budget: int) -> None:
        assert self.store.backend.can_write
        self.store.compaction_step(budget)

    @precondition(lambda self: not self.in_batch)
    @rule(back=st.integers(0, 5), step=st.integers(1, 9))
    def hash(self, back: int, step: int) -> None:
        revision = self.model.revision - back
        if revision < max(self.model.compacted, 1):
            return
        run = self.store.start_hash(revision)
        while not run.step(step):
            pass
        assert run.result() == (self.model.hash(revision), self.model.compacted, self.model.revision)

    @precondition(lambda self: not self.in_batch)
    @rule()
    def check_records_and_sizes(self) -> None:
        assert self.store.backend.can_write
        while not self.store.compaction_step(5):
            pass
        records = self.model.records()
        stored = [(row[1:], record) for row, record in self.store.backend.rows(b"R", b"S")]
        assert stored == [(name, record) for _, _, name, record in records]
        assert self.store.total_size - EMPTY_STORE_BYTES == sum(
            len(name) + len(record) + 16 for _, _, name, record in records
        )
        assert self.store.state.record_count == len(records)
        assert self.store.backend.count(b"H", b"I") == len(records)

    # --- Flushes and restarts

    @precondition(lambda self: not self.in_batch)
    @rule()
    def flush(self) -> None:
        assert self.store.backend.can_write
        self.store.backend.flush()
        self.flushed = self.applied

    @rule(is_enabled=RARELY_TRUE)
    def crash(self, is_enabled: bool) -> None:
        """Reopen from the files alone; the state must be the end of an apply batch no older than the last flush."""
        if not is_enabled:
            return
        before = self.directory / str(self.generation)
        self.generation += 1
        after = self.directory / str(self.generation)
        copy_files(before, after)
        self.store.backend.close()
        self.store = Store(Backend.open(after), head_cache_bytes=2000)
        self.in_batch = False
        assert self.flushed <= self.store.applied_index <= self.applied
        self.applied = self.store.applied_index
        self.model = copy.deepcopy(self.models[self.applied])

    @precondition(lambda self: not self.in_batch)
    @rule(is_enabled=RARELY_TRUE)
    def close_and_open(self, is_enabled: bool) -> None:
        if not is_enabled:
            return
        assert self.store.backend.can_write
        self.store.backend.close()
        self.store = Store(Backend.open(self.directory / str(self.generation)), head_cache_bytes=2000)
        assert self.store.applied_index == self.applied
        self.flushed = self.applied

    @invariant()
    def revisions_and_keys_match_the_model(self) -> None:
        if hasattr(self, "model"):
            assert self.store.revision == self.model.revision
            assert self.store.current_revision == self.model.current_revision
            assert self.store.compacted == self.model.compacted
            alive = self.model.select(*ALL)
            assert list(map(fields, self.store.select(*ALL))) == alive
            heads = [decode(self.store.get(key)) for key in ALL_KEYS]  # through the cache
            assert [head for head in heads if head] == alive

    @invariant()
    def leases_match_the_model(self) -> None:
        if hasattr(self, "model"):
            alive = self.model.select(*ALL)
            for lease in (5, 300):
                assert self.store.leases.keys_of(lease) == [one.key for one in alive if one.lease == lease]


TestStore = pytest.mark.slow(StoreMachine.TestCase)
TestStore.settings = settings(max_examples=40, stateful_step_count=30, deadline=None)
