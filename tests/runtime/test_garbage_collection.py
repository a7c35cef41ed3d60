"""The collector is paused during imports, and can free what start-up has frozen."""

import gc
import weakref

import pytest

from dualmode.runtime.garbage_collection import collect_all_garbage, collector_paused


def test_the_collector_is_enabled_again_after_a_pause():
    with collector_paused():
        assert not gc.isenabled()
    assert gc.isenabled()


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
