"""The ledger of the fault tests accepts every legal outcome of a history, and catches each kind of violation."""

from __future__ import annotations

import pytest

from dualmode.api import mvccpb
from tests.harness.ledger import Ledger


def stored(key: bytes, value: bytes, revision: int, version: int = 1) -> mvccpb.KeyValue:
    return mvccpb.KeyValue(key=key, value=value, mod_revision=revision, version=version)


def ledger_of(*writes: tuple[bytes, bytes | None, int | None]) -> Ledger:
    """Return a ledger of consecutive (key, value, revision) writes. Those with the revision None got no response."""
    ledger = Ledger()
    for key, value, revision in writes:
        write = ledger.begin({key: value})
        if revision is not None:
            ledger.acknowledge(write, revision)
    return ledger


@pytest.mark.parametrize(
    ("writes", "keys"),
    [
        pytest.param([(b"a", b"1", 2), (b"a", b"2", 3)], [stored(b"a", b"2", 3, 2)], id="overwritten"),
        pytest.param([(b"a", b"1", 2), (b"a", None, 3), (b"a", None, 0)], [], id="deleted twice"),
        pytest.param([(b"a", b"1", None)], [], id="unacknowledged put not applied"),
        pytest.param([(b"a", b"1", None)], [stored(b"a", b"1", 9)], id="unacknowledged put applied"),
        pytest.param([(b"a", b"1", 2), (b"a", None, None)], [], id="unacknowledged delete applied"),
        pytest.param([(b"a", b"1", 2), (b"a", None, None)], [stored(b"a", b"1", 2)], id="delete not applied"),
    ],
)
def test_stored_keys_that_agree_with_the_recorded_writes_are_accepted(writes, keys) -> None:
    """A write is (key, value, revision). The value None is a delete; the revision None means no response."""
    ledger_of(*writes).check(keys, revision=9)


@pytest.mark.parametrize(
    ("writes", "keys", "error"),
    [
        pytest.param([(b"a", b"1", 2)], [], "has lost the write", id="missing key"),
        pytest.param([(b"a", b"1", 2)], [stored(b"a", b"x", 2)], "has lost the write", id="wrong value"),
        pytest.param([(b"a", b"1", 2)], [stored(b"a", b"1", 3)], "has lost the write", id="wrong revision"),
        pytest.param([(b"a", b"1", 2), (b"a", b"2", 3)], [stored(b"a", b"1", 2)], "has lost", id="stale value"),
        pytest.param([(b"a", b"1", 2), (b"a", b"2", None)], [], "has lost", id="neither old nor new value"),
        pytest.param([(b"a", b"1", None), (b"a", b"2", 2)], [stored(b"a", b"1", 3, 2)], "has lost", id="applied late"),
        pytest.param([(b"a", b"1", 3)], [stored(b"a", b"1", 3, 2)], "duplicated", id="applied twice"),
        pytest.param([(b"a", b"1", None)], [stored(b"a", b"1", 3, 2)], "duplicated", id="unacknowledged twice"),
        pytest.param([(b"a", b"1", 2), (b"a", None, 3)], [stored(b"a", b"1", 2)], "resurrected", id="deleted key"),
        pytest.param([], [stored(b"a", b"1", 2)], "unexpected", id="never written"),
        pytest.param([(b"a", b"1", 3), (b"a", None, 2)], [], "reordered", id="decreasing revisions"),
        pytest.param([(b"a", b"1", 2), (b"a", None, 2)], [], "more than one write", id="repeated revision"),
        pytest.param([(b"a", b"1", 2), (b"a", None, 10)], [], "decreased from 10 to 9", id="old store revision"),
    ],
)
def test_stored_keys_that_contradict_the_recorded_writes_are_caught(writes, keys, error: str) -> None:
    """A write is (key, value, revision). The value None is a delete; the revision None means no response."""
    with pytest.raises(AssertionError, match=error):
        ledger_of(*writes).check(keys, revision=9)


def test_concurrent_writes_may_be_acknowledged_in_any_order() -> None:
    """The ledger records writes and checks a store against them. The numbers are the writes' revisions."""
    ledger = Ledger()
    first, second = ledger.begin({b"a": b"1"}), ledger.begin({b"b": b"1"})
    ledger.acknowledge(first, 3)
    ledger.acknowledge(second, 2)
    ledger.check([stored(b"a", b"1", 3), stored(b"b", b"1", 2)])


def test_the_store_revision_must_not_decrease_between_checks() -> None:
    """The ledger, which checks a store against recorded writes, remembers the revision of its previous check."""
    ledger = Ledger()
    ledger.check([], revision=5)
    with pytest.raises(AssertionError, match="decreased from 5 to 4"):
        ledger.check([], revision=4)


def test_a_write_acknowledged_after_the_read_began_may_be_missing() -> None:
    """`check([], as_of=...)` accepts an empty store as read at that time. A later read must find the key."""
    ledger = Ledger()
    write = ledger.begin({b"a": b"1"})
    read_at = ledger.now()
    ledger.acknowledge(write, 2)
    ledger.check([], as_of=read_at)
    with pytest.raises(AssertionError, match="has lost the write"):
        ledger.check_key(b"a", None)


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param([stored(b"left", b"1", 2)], id="one key missing"),
        pytest.param([stored(b"left", b"1", 2), stored(b"right", b"1", 3)], id="two revisions"),
        pytest.param([stored(b"left", b"2", 3, 2), stored(b"right", b"1", 2)], id="two transactions"),
    ],
)
def test_a_partly_applied_transaction_is_caught(keys) -> None:
    """The ledger records two transactions that each write both keys. The store must show both keys of one of them.

    `stored` takes a key, its value, its revision and optionally its version.
    """
    ledger = Ledger()
    for value in (b"1", b"2"):
        ledger.begin({b"left": value, b"right": value})
    ledger.check([stored(b"left", b"1", 2), stored(b"right", b"1", 2)])
    with pytest.raises(AssertionError, match="half a transaction"):
        ledger.check(keys)


def test_a_transaction_whose_comparison_failed_must_not_be_applied() -> None:
    """`begin` records a write in the ledger, and `discard` marks it as not applied. Its key must then be absent."""
    ledger = Ledger()
    ledger.discard(ledger.begin({b"a": b"1"}))
    with pytest.raises(AssertionError, match="unexpected"):
        ledger.check([stored(b"a", b"1", 2)])


def test_the_outcome_of_an_unacknowledged_write_must_not_change_once_settled() -> None:
    """Neither put got a response, so each may or may not have been applied.

    `settle` fixes their outcomes from one read of the store: a was applied, and b was not.
    """
    ledger, applied = ledger_of((b"a", b"1", None), (b"b", b"1", None)), stored(b"a", b"1", 2)
    ledger.settle([applied])
    ledger.check([applied])
    with pytest.raises(AssertionError, match="b'a' has lost the write"):
        ledger.check([])
    with pytest.raises(AssertionError, match="b'b' is unexpected"):
        ledger.check([applied, stored(b"b", b"1", 3)])


def test_a_lease_and_its_keys_exist_until_it_is_revoked() -> None:
    """The ledger records leases and writes. Its checks take the leases or keys found in a store, and raise if wrong."""
    ledger, leased = Ledger(), stored(b"a", b"1", 2)
    ledger.record_lease(7, True)  # granted
    ledger.acknowledge(ledger.begin({b"a": b"1"}, lease=7), 2)
    with pytest.raises(AssertionError, match="lease 7 is lost"):
        ledger.check_leases([])
    with pytest.raises(AssertionError, match="has lost the write"):
        ledger.check([])

    ledger.record_lease(7, None)  # the revocation is in flight, so either state is legal
    for leases, keys in (([7], [leased]), ([], [])):
        ledger.check_leases(leases)
        ledger.check(keys)

    ledger.record_lease(7, False)  # revoked
    with pytest.raises(AssertionError, match="lease 7 is resurrected"):
        ledger.check_leases([7])
    with pytest.raises(AssertionError, match="b'a' is resurrected"):
        ledger.check([leased])


def test_a_restore_or_quorum_recovery_may_lose_only_the_latest_writes() -> None:
    """Keys a to d were written at revisions 2 to 5. `check_new_history` takes the keys that survived a recovery.

    It returns how many writes were lost. Those must be the newest ones, and later than `kept_revision`.
    """
    a, b, c = stored(b"a", b"1", 2), stored(b"b", b"1", 3), stored(b"c", b"1", 4)
    ledger = ledger_of((b"a", b"1", 2), (b"b", b"1", 3), (b"c", b"1", 4), (b"d", b"1", 5))
    assert ledger.check_new_history([a, b], ledger.now()) == ledger.lost == 2
    with pytest.raises(AssertionError, match="b'a' has lost the write"):
        ledger.check_new_history([b], ledger.now())
    with pytest.raises(AssertionError, match="b'b' has lost the write"):
        ledger.check_new_history([a], ledger.now(), kept_revision=3)
    with pytest.raises(AssertionError, match="b'c' is unexpected"):  # The old history must not return.
        ledger.check([a, b, c])
    ledger.acknowledge(ledger.begin({b"e": b"1"}), 4)  # The new history reuses the lost revisions.
    ledger.check([a, b, stored(b"e", b"1", 4)])
