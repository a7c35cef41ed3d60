"""The ledger accepts the loss of the latest writes when a history ends, but no gap before them."""

from __future__ import annotations

import pytest

from tests.week.ledger import Ledger, LostWriteError


def ledger(*keys: str) -> Ledger:
    made = Ledger()
    for revision, key in enumerate(keys, 2):
        made.acknowledged(key, revision)
    return made


def test_a_missing_write_is_detected() -> None:
    written = ledger("a", "b")
    written.check(written.written(), ["a", "b", "not acknowledged"])
    with pytest.raises(LostWriteError, match=r"1 of 2 acknowledged writes are missing: a \(revision 2\)"):
        written.check(written.written(), ["b"])


def test_only_the_latest_writes_may_be_lost_when_a_history_ends() -> None:
    written = ledger("a", "b", "c", "d")
    assert written.check_end_of_history(written.written(), ["a", "b"]) == 2
    assert (len(written), written.lost) == (2, 2)
    with pytest.raises(LostWriteError, match=r"a \(revision 2\)"):
        written.check_end_of_history(written.written(), ["b"])
    with pytest.raises(LostWriteError, match=r"b \(revision 3\)"):  # the backup had it
        written.check_end_of_history(written.written(), ["a"], kept_revision=3)
