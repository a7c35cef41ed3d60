"""A store is not closed under a thread that reads it."""

import threading
from types import SimpleNamespace

from dualmode.storage.thread_reads import ThreadReads


def test_closing_waits_for_a_read_and_later_reads_find_nothing():
    def get_many(keys):
        if keys == [b"running"]:
            closer.start()
            while reads.get_many([b"later"]) != [None]:
                closer.join(0.001)
            closer.join(0.01)
            assert closer.is_alive()
        return keys

    reads = ThreadReads(SimpleNamespace(get_many=get_many))
    closer = threading.Thread(target=reads.close, daemon=True)
    assert reads.get_many([b"running"]) == [b"running"]
    closer.join(20)
    assert not closer.is_alive()
