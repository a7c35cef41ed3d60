"""The collector is paused during imports and does not scan their objects afterwards."""

import gc
import weakref

import pytest

from dualmode.runtime.garbage_collection import collect_all_garbage, collector_paused


def test_the_collector_is_enabled_again_after_a_pause():
    with collector_paused():
        assert not gc.isenabled()
    assert gc.isenabled()


def test_objects_created_during_a_pause_leave_the_youngest_generation_without_staying_frozen() -> None:
    gc.unfreeze()  # a server in an earlier test may have frozen the existing objects
    with collector_paused():
        kept: list[list[int]] = [[] for _ in range(10 * gc.get_threshold()[0])]
    young = set(map(id, gc.get_objects(generation=0)))
    assert not young.intersection(map(id, kept))
    assert gc.get_freeze_count() == 0


@pytest.mark.slow
def test_a_full_collection_frees_frozen_cycles():
    class Cursor:
        pass

    cursor = Cursor()
    cursor.itself = cursor
    reference = weakref.ref(cursor)
    gc.freeze()
    del cursor
    gc.collect()
    assert reference() is not None
    collect_all_garbage()
    assert reference() is None
