"""How much a view reads while postponed rows overlay it."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from dualmode.storage.changed_rows import PostponedRows
from dualmode.storage.failures import FailureLatch
from dualmode.storage.read_limits import take_rows
from dualmode.storage.view import View

STORED = {b"a%04d" % number: bytes(100) for number in range(0, 2000, 2)}


class CountingSnapshot:
    """A snapshot of `STORED` that counts the values that are read."""

    values_read = 0

    def rows(self, low, high, limit, limit_bytes):
        found = take_rows((row for row in STORED.items() if low <= row[0] < high), limit, limit_bytes)
        self.values_read += len(found)
        return found


def view_of(snapshot: Any, postponed: PostponedRows, directory: Path) -> closing[View]:
    return closing(View(snapshot, directory, FailureLatch(directory, persists=False), postponed))


@pytest.mark.parametrize(("limit", "limit_bytes", "count"), [(1, 0, 1), (500, 250, 3), (0, 250, 3)])
def test_a_limited_read_on_a_full_disk_reads_only_the_rows_that_it_returns(
    tmp_path: Path, limit: int, limit_bytes: int, count: int
) -> None:
    """A watch reads one row for each previous value, and HashKV a few records that may each be 1 MiB."""
    snapshot = CountingSnapshot()
    with view_of(snapshot, PostponedRows({b"z": b""}), tmp_path) as view:
        assert len(view.rows(b"a", b"b", limit, limit_bytes)) == count
    assert snapshot.values_read == count


@pytest.mark.parametrize("limit", [0, 1, 3, 256, 300])
@pytest.mark.parametrize("limit_bytes", [0, 1, 200, 250, 30_000])
def test_limited_reads_on_a_full_disk_return_every_row_once(tmp_path: Path, limit: int, limit_bytes: int) -> None:
    written = {b"a0000": None, b"a0002": None, b"a0003": b"new", b"a0004": b"", b"a0151": b"new", b"a9": b"last"}
    written |= {key: None for key in STORED if b"a0100" <= key < b"a0200" and key not in written}
    remaining = STORED | written
    found: list[tuple[bytes, bytes]] = []
    with view_of(CountingSnapshot(), PostponedRows(written), tmp_path) as view:
        while chunk := view.rows(found[-1][0] + b"\0" if found else b"a", b"b", limit, limit_bytes):
            found += chunk
    assert found == sorted((key, value) for key, value in remaining.items() if value is not None)
