"""A store is not closed under a thread that reads it."""

import threading
from types import SimpleNamespace

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.failures import FailureLatch
from dualmode.storage.thread_reads import ThreadReads
from tests.storage.engines.writing import put_rows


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


def test_closing_waits_for_the_last_of_several_reads_even_after_one_has_failed():
    entered, may_leave = threading.Semaphore(0), {b"first": threading.Event(), b"second": threading.Event()}

    def get_many(keys):
        if keys == [b"failing"]:
            raise OSError
        if keys[0] in may_leave:
            entered.release()
            may_leave[keys[0]].wait(20)
        return keys

    reads = ThreadReads(SimpleNamespace(get_many=get_many))
    with pytest.raises(OSError):
        reads.get_many([b"failing"])
    first, second = (threading.Thread(target=reads.get_many, args=([key],), daemon=True) for key in may_leave)
    closer = threading.Thread(target=reads.close, daemon=True)
    for reader in (first, second):
        reader.start()
        assert entered.acquire(timeout=20)
    closer.start()
    while reads.get_many([b"later"]) != [None]:
        closer.join(0.001)
    may_leave[b"first"].set()
    first.join(20)
    closer.join(0.02)
    assert closer.is_alive()
    may_leave[b"second"].set()
    closer.join(20)
    assert not closer.is_alive()


def test_a_store_closes_its_engine_only_after_the_last_read(tmp_path):
    def get_many(keys):
        if keys == [b"running"]:
            closer.start()
            while backend.thread_reads.get_many([b"later"]) != [None]:  # The shutdown has not reached the readers yet.
                closer.join(0.001)
            events.append("read")
        return keys

    events = []
    engine = SimpleNamespace(get_many=get_many, close=lambda: events.append("closed"))
    backend = Backend(engine, "rocksdb", tmp_path, FailureLatch(tmp_path, persists=False))
    closer = threading.Thread(target=backend.close, daemon=True)
    backend.thread_reads.get_many([b"running"])
    closer.join(20)
    assert events == ["read", "closed"]


@pytest.mark.rocksdb
def test_threads_find_nothing_in_a_closed_store(tmp_path):
    backend = Backend.open(tmp_path / "store")
    put_rows(backend, {b"Kkey": b"value"})
    assert backend.thread_reads.get_many([b"Kkey"]) == [b"value"]
    backend.close()
    assert backend.thread_reads.get_many([b"Kkey"]) == [None]


def test_one_thread_at_a_time_reads_a_very_large_row():
    def get_many(keys):
        if keys == [b"first"]:
            second.start()
            second.join(0.02)
        order.append(keys[0])
        return keys

    reads, order = ThreadReads(SimpleNamespace(get_many=get_many)), []
    second = threading.Thread(target=reads.touch_large, args=(b"second",), daemon=True)
    reads.touch_large(b"first")
    second.join(20)
    assert order == [b"first", b"second"]
