"""The assignment of a queue's items to its waiting workers."""

from __future__ import annotations

import random

import pytest

from dualmode.client.recipes.work_line import WorkLine


def line_of(worker: bytes, keys: dict[bytes, int]) -> WorkLine:
    line = WorkLine(worker)
    for key in sorted(keys):
        line.change(key, keys[key])
    return line


def test_workers_get_the_available_items_in_order_of_arrival() -> None:
    keys = {b"idle/z": 5, b"idle/a": 6, b"idle/m": 7, b"held/1": 4, b"items/1": 1, b"items/2": 2, b"items/3": 3}
    lines = [line_of(worker, keys) for worker in (b"idle/z", b"idle/a", b"idle/m")]
    assert [line.assign() for line in lines] == [b"2", b"3", None]


@pytest.mark.parametrize(("deleted", "item"), [(b"idle/a", b"2"), (b"held/1", b"1"), (b"items/2", None)])
def test_a_worker_gets_the_item_of_one_that_has_died(deleted: bytes, item: bytes | None) -> None:
    line = line_of(b"idle/b", {b"idle/a": 5, b"idle/b": 6, b"held/1": 4, b"items/1": 1, b"items/2": 2})
    assert line.assign() is None
    line.change(deleted, 0)
    assert line.assign() == item


@pytest.mark.parametrize("seed", range(20))
def test_idle_workers_choose_different_items_whatever_their_priorities(seed: int) -> None:
    """Each worker stops following the line once it has an item, and takes that item at some later time."""
    rng, workers = random.Random(seed), {b"idle/%d" % number: number + 1 for number in range(10)}
    lines, chosen, untaken = {worker: line_of(worker, workers) for worker in workers}, [], []
    for item in rng.sample(range(100), 10):
        for line in lines.values():
            line.change(b"items/%02d" % item, 99)
        for worker, line in list(lines.items()):
            if (found := line.assign()) is not None:
                chosen.append(found)
                untaken.append((worker, found))
                del lines[worker]
        if rng.random() < 0.5:
            worker, found = untaken.pop(rng.randrange(len(untaken)))
            for line in lines.values():
                line.change(b"held/" + found, 99)
                line.change(worker, 0)
                assert line.assign() is None
    assert len(set(chosen)) == len(chosen) == 10


def test_a_finished_item_is_not_assigned() -> None:
    line = line_of(b"idle/a", {b"idle/a": 5, b"held/1": 4, b"items/1": 1})
    line.change(b"items/1", 0)
    line.change(b"held/1", 0)
    assert line.assign() is None
