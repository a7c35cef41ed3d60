"""The checks of `python -m tests.interop.cluster_crash` detect lost and resurrected writes."""

from __future__ import annotations

import pytest

from tests.interop import cluster_crash


def test_lost_writes_are_detected() -> None:
    cluster = cluster_crash.Crashes.__new__(cluster_crash.Crashes)
    ledger = cluster_crash.Ledger(b"0/", kept={1: 5}, unsure={2})
    with pytest.raises(AssertionError, match="acknowledged and lost"):
        cluster._compare(ledger, {b"0/00000002": 6})
    with pytest.raises(AssertionError, match="at another revision"):
        cluster._compare(ledger, {b"0/00000001": 6})
    with pytest.raises(AssertionError, match="deleted keys have reappeared"):
        cluster._compare(ledger, {b"0/00000001": 5, b"0/00000003": 7})
