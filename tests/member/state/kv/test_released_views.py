"""A finished count no longer keeps old data in memory and on disk."""

from contextlib import closing

from dualmode.member.state.kv.counts import HistoryCount
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store


def test_a_count_of_the_past_closes_its_view_with_its_last_step(tmp_path):
    with closing(Backend.open(tmp_path / "store")) as backend:
        store = Store(backend)
        store.begin_batch()
        store.put_all([(b"%d" % number, b"") for number in range(5)])
        store.delete_range(b"0", b"9")
        store.end_batch(1, 1)
        count = HistoryCount(backend.view(), b"0", b"9", 2, step_rows=2)
        while not count.step():
            pass
    assert (count.total, backend.is_in_use) == (5, False)
