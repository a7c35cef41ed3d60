"""The undo log restores every revision that it claims to have, and holds about as much as its budget allows."""

import sys
from random import Random

import pytest

from dualmode.member.kv.undo_log import UndoLog
from dualmode.storage.mvcc.changes import Change, Commit
from tests.harness.steps import count_steps

KEYS = [b"%03d" % number for number in range(400)]


@pytest.mark.parametrize("budget_bytes", [5000, 100_000, 10**9])
@pytest.mark.parametrize("read_chance", [0.1, 1.0])
def test_undoing_the_changes_gives_the_keys_of_an_older_revision(budget_bytes, read_chance):
    """A revision changes one key or a hundred, and may change a key twice. A missing key has the value b""."""
    rng, log, states = Random(0), UndoLog(0, budget_bytes), [dict.fromkeys(KEYS, b"")]
    for revision in range(1, 200):
        state, changes = dict(states[-1]), []
        for key in rng.choices(KEYS, k=rng.choice((1, 1, 5, 5, 150))):
            kv = rng.randbytes(rng.choice((0, 8, 8)))
            changes.append(Change(key, kv, not kv, state[key] or None))
            state[key] = kv
        states.append(state)
        log.on_change([Commit(revision, changes)], is_idle=rng.random() < 0.1)
        if rng.random() < 0.02:
            log.forget(revision)
        if rng.random() < read_chance:
            then, low, high = rng.randint(log.start, revision), rng.choice(KEYS[:200]), rng.choice((KEYS[300], None))
            expected = state | {key: states[then][key] for key in KEYS if low <= key < (high or b"z")}
            assert state | log.between(low, high, then) == expected


@pytest.mark.parametrize("is_read", [False, True])
@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(10, 740), (740, 10)])
def test_a_full_log_neither_outgrows_its_budget_nor_dwindles(is_read, key_bytes, value_bytes):
    """With Python's objects, each change takes about 1,000 bytes."""
    log = UndoLog(0, 100_000)
    for revision in range(1, 1000):
        log.on_change([Commit(revision, [Change(b"%0*d" % (key_bytes, revision), b"", True, bytes(value_bytes))])])
        if is_read:
            assert len(log.between(b"", None, log.start)) == revision - log.start
        assert min(revision, 70) <= revision - log.start <= 110


def test_a_value_is_freed_when_its_change_leaves_the_log():
    log, value = UndoLog(0, 10_000), bytes(100)
    references = sys.getrefcount(value)
    for revision in range(1, 200):
        log.on_change(
            [Commit(revision, [Change(KEYS[revision % 50], b"", True, value if revision < 100 else None)] * 2)]
        )
        log.between(b"", None, revision)
    assert sys.getrefcount(value) == references


def test_indexing_new_keys_takes_no_step_for_each_earlier_key():
    """A client that deletes each page of its list has the next page wait for this."""

    def steps(earlier_count):
        log = UndoLog(0, 10**9)
        log.on_change([Commit(1, [Change(b"a%d" % number, b"", True, b"old") for number in range(earlier_count)])])
        log.between(b"b", None, 0)
        log.on_change([Commit(2, [Change(key, b"", True, b"old") for key in KEYS])])
        return count_steps(lambda: log.between(b"b", None, 0))

    assert steps(1000) == steps(100)
