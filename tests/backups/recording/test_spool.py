"""The queue of uploads recovers from each outage of the location."""

from contextlib import closing
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

pytest.importorskip("obstore", reason="pip install 'dualmode[object-storage]'")
pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")

from dualmode.backups.format.segments import Segment
from dualmode.backups.recording.spool import Spool


def test_each_outage_ends_with_all_segments_stored_in_order_and_room_for_more(monkeypatch):
    monkeypatch.setattr("dualmode.backups.recording.spool._RETRY_SECONDS", (0.001, 0.001))
    outcomes, stored, failures = SimpleQueue(), [], []

    def write(name, data):
        if not outcomes.get(timeout=60):
            raise OSError("the location is unreachable")

    segments = [Segment("stem", "chain", number, number, number + 1) for number in range(6)]
    with closing(Spool(SimpleNamespace(write=write), stored.append, failures.append)) as spool:
        for first in (0, 2, 4):
            for segment in segments[first : first + 2]:
                assert not spool.is_full
                spool.add(segment, bytes(20 << 20))
            assert spool.is_full
            for succeeds in (False, False, True, True):
                outcomes.put(succeeds)
            assert spool.drain(60)
            assert (stored, spool.error) == (segments[: first + 2], None)
    assert len(failures) == 6
