"""The contract of `engines/interface.py`, on both engines and on the simulation's."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from random import Random

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.engines.sqlite import blocks, engine, memtable, table
from tests.campaigns.sim import system_calls
from tests.campaigns.sim.disk import Disk
from tests.campaigns.sim.rows import in_place_of_rocksdb
from tests.storage.engines.writing import ENGINES, delete_range, put_rows
from tests.tiers import full_except


@pytest.fixture(params=[*ENGINES, "sqlite-with-tiny-limits", pytest.param("simulated", marks=pytest.mark.plain)])
def open_backend(request, tmp_path, monkeypatch):
    """A function that opens the same store each time."""
    name, directory = request.param.partition("-")[0], tmp_path
    with ExitStack() as stack:
        if name == "simulated":
            stack.enter_context(system_calls.simulated())
            stack.enter_context(in_place_of_rocksdb())
            directory = Disk("machine", Random(1), 1.0, 0.001).directory
            directory.mkdir()
        elif name != request.param:
            monkeypatch.setattr(blocks, "BLOCK_BYTES", 120)
            monkeypatch.setattr(blocks, "RECORD_BLOCK_BYTES", 1)
            monkeypatch.setattr(memtable, "SEGMENT_ROWS", 3)
            monkeypatch.setattr(table, "CACHE_BYTES", 0)
            monkeypatch.setattr(table, "_PASSING_CACHE_BYTES", 0)
            monkeypatch.setattr(engine, "MEMTABLE_BYTES", 5000)
            monkeypatch.setattr(engine, "HELD_MEMTABLE_BYTES", 5000)
        yield lambda: Backend.open(directory / "store", new_engine=name)


@pytest.fixture
def backend(open_backend):
    with closing(open_backend()) as opened:
        yield opened


def draw_key(rng, prefixes=b"KR"):
    return bytes([rng.choice(prefixes), *rng.choices(b"\x00ab\xff", k=rng.choice([0, 1, 2, 3, 3, 4, 4]))])


def write_at_random(rng, backend, model):
    batch = backend.new_batch()
    for _ in range(rng.randrange(30)):
        key, kind = draw_key(rng), rng.random()
        if kind < 0.7:
            model[key] = rng.randbytes(rng.choice([0, 1, 10, 10, 40, 3000]))
            batch.put(key, model[key])
        elif kind < 0.97:
            model.pop(key, None)
            batch.delete(key)
        elif key < (high := draw_key(rng)):
            batch.delete_range(key, high)
            for deleted in [one for one in model if key <= one < high]:
                del model[deleted]
    backend.write(batch)


def check_reads(rng, reader, model):
    low = draw_key(rng)
    high, limit = draw_key(rng, low[:1]), rng.choice([0, 1, 3, 40])
    expected = sorted(row for row in model.items() if low <= row[0] < high)
    first = expected[: limit or None]
    assert reader.get(low) == model.get(low)
    assert list(reader.scan(low, high)) == expected
    assert reader.rows(low, high, limit) == first
    if isinstance(reader, Backend):
        keys = [draw_key(rng) for _ in range(5)]
        assert reader.get_many(keys) == list(map(reader.get_once, keys)) == list(map(model.get, keys))
        assert reader.keys(low, high, limit) == [key for key, _ in first]
        assert reader.values(low, high, limit) == [value for _, value in first]
        assert reader.count_page(low, high, limit) == (len(first), first[-1][0] if len(first) == limit > 0 else None)


@pytest.mark.parametrize("seed", full_except(range(30), 0))
def test_the_store_and_its_views_agree_with_a_dictionary(open_backend, seed):
    rng, model = Random(seed), {}
    for _ in range(2):
        views = []
        with closing(open_backend()) as backend:
            assert list(backend.scan(b"", b"\xff")) == sorted(model.items())
            for _ in range(80):
                write_at_random(rng, backend, model)
                action = rng.random()
                if action < 0.2:
                    views.append((backend.view(rng.choice([None, (b"R", b"S")])), dict(model)))
                elif action < 0.35 and views:
                    views.pop(rng.randrange(len(views)))[0].close()
                elif action > 0.98:
                    backend.compact(b"", b"\xff")
                elif action > 0.9:
                    backend.flush()
                for reader, expected in [(backend, model), *views]:
                    check_reads(rng, reader, expected)
        for view, expected in views:
            assert [*view.scan(b"K", b"L"), *view.scan(b"R", b"S")] == sorted(expected.items())
            view.close()


def test_a_scan_does_not_see_later_writes(backend):
    before = {b"K%04d" % number: b"old" for number in range(700)}
    put_rows(backend, before)
    backend.flush()
    scan = backend.scan(b"K", b"L")
    found = [next(scan)]
    delete_range(backend, b"K", b"L")
    backend.compact(b"K", b"L")
    assert [*found, *scan] == list(before.items())


def test_loaded_rows_replace_and_delete_earlier_rows(backend):
    put_rows(backend, {b"K1": b"old", b"K2": b"old", b"K3": b"old"})
    backend.load([[(b"K1", b""), (b"K2", None)], [], iter([(b"K4", b"new"), (b"K5", None)])])
    backend.load([])
    backend.load([[(b"R1", b"record")]])
    assert dict(backend.scan(b"", b"\xff")) == {b"K1": b"", b"K3": b"old", b"K4": b"new", b"R1": b"record"}


def test_a_batch_is_applied_in_order(backend: Backend) -> None:
    batch = backend.new_batch()
    batch.put(b"a", b"1")
    batch.put(b"b", b"1")
    batch.delete(b"a")
    batch.put(b"c", b"1")
    batch.delete_range(b"b", b"d")
    batch.put(b"c", b"2")
    backend.write(batch)
    assert backend.rows(b"a", b"z") == [(b"c", b"2")]
    assert backend.get(b"a") is None
    assert backend.get_many([b"a", b"c"]) == [None, b"2"]


def test_a_view_does_not_see_later_writes(backend: Backend) -> None:
    """It also survives a flush and a compaction in the middle of a scan."""
    before = {b"%04d" % number: b"old" for number in range(700)}
    put_rows(backend, before)
    view = backend.view()
    scan = view.scan(b"", b"R")
    assert next(scan) == (b"0000", b"old")
    put_rows(backend, {b"%04d" % number: b"new" for number in range(300, 900)})
    batch = backend.new_batch()
    batch.delete_range(b"0001", b"0300")
    backend.write(batch)
    backend.flush()
    backend.compact(b"", b"\xff")
    assert view.get(b"0500") == b"old"
    assert view.get(b"0800") is None
    assert view.rows(b"0100", b"0102") == [(b"0100", b"old"), (b"0101", b"old")]
    assert [(b"0000", b"old"), *scan] == list(before.items())
    assert backend.get(b"0500") == b"new"
    view.close()
    with pytest.raises(AssertionError, match="closed"):
        view.get(b"0500")


def test_a_view_is_read_in_chunks(backend: Backend) -> None:
    """Chunks are limited by rows or bytes, and other reads are allowed between them."""
    content = {b"%02d" % number: bytes(number) for number in range(20)}
    put_rows(backend, content)
    view = backend.view()
    found: list[tuple[bytes, bytes]] = []
    sizes = []
    low = b"00"
    while chunk := view.rows(low, b"15", limit=4, limit_bytes=20):
        found += chunk
        sizes.append(len(chunk))
        low = chunk[-1][0] + b"\x00"
        if len(sizes) % 2:
            assert view.get(b"18") == bytes(18)
    assert found == list(content.items())[:15]
    assert sizes == [4, 4, 3, 2, 2]
    view.close()


def test_a_view_is_read_in_another_thread(backend: Backend) -> None:
    put_rows(backend, {b"A": b"1"})
    with ThreadPoolExecutor(1) as pool:
        view = backend.view()
        assert pool.submit(lambda: list(view.scan(b"", b"R"))).result() == [(b"A", b"1")]
        pool.submit(view.close).result()


def test_the_fast_path_of_values_returns_the_same_as_the_plain_scan(backend: Backend) -> None:
    """`row_of` derives a row's key from its value, which enables the fast path."""
    rows = {b"%02d" % number: b"%02d" % number for number in range(20)}
    put_rows(backend, rows)
    for low, high in ((b"", b"R"), (b"05", b"05"), (b"05", b"08"), (b"19", b"99"), (b"30", b"99")):
        for limit in (0, 1, 3, 100, 2**63):
            found = backend.values(low, high, limit, row_of=lambda value: value)
            assert found == backend.values(low, high, limit)
