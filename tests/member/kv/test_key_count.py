"""The key count metric stays exact as keys are created and deleted."""

from __future__ import annotations

from pathlib import Path

from dualmode.member.kv.key_count import KeyCount
from dualmode.member.state.kv.counts import COUNT_STEP_KEYS, COUNT_STEPS_AT_ONCE
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.member.state.kv.counting_store import CountingStore, write


async def test_the_key_count_metric_scans_the_store_once_and_then_tracks_changes(tmp_path: Path) -> None:
    """The store is too large to count in one `update`. The metric's value is {} while the count is unknown."""
    backend = Backend.open(tmp_path / "store")
    store = CountingStore(Store(backend))
    key_total = COUNT_STEP_KEYS * (COUNT_STEPS_AT_ONCE + 1)
    write(store, *(b"%06d" % number for number in range(key_total)))
    counts = store.counts()
    metric = KeyCount(store, counts)  # type: ignore[arg-type]
    assert metric.value() == {}, "the metric is empty until it is first updated"
    await metric.update()
    await metric.update()
    assert metric.value() == key_total
    scans = store.scans
    write(store, b"new", b"000000", delete=b"000001")  # creates one key, overwrites one and deletes one
    await metric.update()
    assert metric.value() == key_total
    write(store, b"newer", b"000001")
    assert metric.value() == key_total + 2
    assert store.scans == scans, "the store is not scanned again"
    counts.on_change(None)  # None means that the store's contents were replaced
    assert metric.value() == {}
    backend.close()
