"""The key count metric stays exact as keys are created and deleted."""

from __future__ import annotations

from pathlib import Path

from dualmode.member.kv.key_count import KeyCount
from dualmode.member.state.kv.counts import COUNT_STEP_KEYS, COUNT_STEPS_AT_ONCE
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store
from tests.member.state.kv.counting_store import CountingStore


def write(store: CountingStore, *keys: bytes, delete: bytes = b"") -> None:
    store.begin_batch()
    store.begin_transaction()
    if delete:
        store.delete_range(delete)
    for key in keys:
        store.put(key, b"v")
    store.commit_transaction()
    store.end_batch(store.applied_index + 1, 1)


async def test_keys_are_counted_once_and_then_tracked(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "store")
    store = CountingStore(Store(backend))
    many = COUNT_STEP_KEYS * (COUNT_STEPS_AT_ONCE + 1)
    write(store, *(b"%06d" % number for number in range(many)))
    counts = store.counts()
    number = KeyCount(store, counts)  # type: ignore[arg-type]
    assert number.value() == {}, "nobody has asked for it"
    await number.update()
    await number.update()
    assert number.value() == many
    scans = store.scans
    write(store, b"new", b"000000", delete=b"000001")
    await number.update()
    assert number.value() == many
    write(store, b"newer", b"000001")
    assert number.value() == many + 2
    assert store.scans == scans, "it is not counted again"
    counts.on_change(None)
    assert number.value() == {}
    backend.close()
